// Finds the problems that need attention and describes them in plain sentences. These are pure functions of objects and
// of pod table rows.

import { href, objectPath } from './router.js';
import { formatCount, secondsSince } from './format.js';

/** Seconds after which a pod that has not started needs attention. */
const START_TIMEOUT = 60;
/** Seconds after which a pod that is being deleted needs attention. */
const DELETION_TIMEOUT = 120;

/** The sentences for a pod's status as kubectl shows it: severity, singular and plural. */
const POD_PROBLEMS = {
  CrashLoopBackOff: ['error', 'keeps crashing', 'keep crashing'],
  ErrImagePull: ['error', 'cannot get its image', 'cannot get their images'],
  ImagePullBackOff: ['error', 'cannot get its image', 'cannot get their images'],
  InvalidImageName: ['error', 'has an invalid image name', 'have an invalid image name'],
  ErrImageNeverPull: ['error', 'needs an image that its node lacks', 'need an image that their node lacks'],
  CreateContainerConfigError: ['error', 'refers to missing configuration', 'refer to missing configuration'],
  CreateContainerError: ['error', 'cannot start a container', 'cannot start a container'],
  RunContainerError: ['error', 'cannot start a container', 'cannot start a container'],
  StartError: ['error', 'cannot start a container', 'cannot start a container'],
  Error: ['error', 'has failed', 'have failed'],
  Failed: ['error', 'has failed', 'have failed'],
  OOMKilled: ['error', 'ran out of memory', 'ran out of memory'],
  DeadlineExceeded: ['error', 'took too long', 'took too long'],
  Unknown: ['error', 'is on a node that does not answer', 'are on a node that does not answer'],
  Evicted: ['warning', 'was evicted from its node', 'were evicted from their node'],
  Pending: ['warning', 'waits for a node or a volume', 'wait for a node or a volume'],
  SchedulingGated: ['warning', 'has a scheduling gate', 'have a scheduling gate'],
  ContainerCreating: ['warning', 'has not started yet', 'have not started yet'],
  PodInitializing: ['warning', 'has not started yet', 'have not started yet'],
  Terminating: ['warning', 'has been ending for minutes', 'have been ending for minutes'],
  Running: ['warning', 'is running but not ready', 'are running but not ready'],
  NotReady: ['warning', 'is not ready', 'are not ready'],
};
/** Statuses that are normal for a while after a pod is created. */
const STARTING_STATUSES = new Set(['Pending', 'ContainerCreating', 'PodInitializing', 'Running', 'NotReady']);

const NODE_CONDITIONS = {
  MemoryPressure: 'is short of memory',
  DiskPressure: 'is short of disk space',
  PIDPressure: 'is short of process IDs',
  NetworkUnavailable: 'has no pod network',
};

const SEVERITIES = ['error', 'warning'];

/**
 * Returns the problems, the most severe first. Each has a severity, a sentence, a link, and `subjects`: the
 * objects that it is about, as `KIND/NAMESPACE/NAME`.
 */
export function findProblems({ nodes = [], pods = [], deployments = [], jobs = [] }, now = Date.now()) {
  const all = [
    ...nodes.flatMap(nodeProblems),
    ...deployments.flatMap(deploymentProblems),
    ...jobs.flatMap(jobProblems),
    ...podProblems(pods, now),
  ];
  return all.sort((a, b) => SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity));
}

/** Returns the problems in the output of `/readyz?verbose`. */
export function serverProblems(report) {
  const failed = [...report.matchAll(/^\[-\](\S+)/gm)].map(([, name]) => name);
  if (failed.length === 0) return [{ severity: 'error', text: report }];
  return failed.map((name) => ({ severity: 'error', text: `The server's health check ${name} fails.` }));
}

/** Returns the object's condition of the given type, or undefined if it has none. */
export function findCondition(object, type) {
  const all = object.status?.conditions;
  return Array.isArray(all) ? all.find((found) => found?.type === type) : undefined;
}

export function isReady(node) {
  return findCondition(node, 'Ready')?.status === 'True';
}

/** Returns the state of a node as a text and a tone. */
export function nodeState(node) {
  const isUnreachable = findCondition(node, 'Ready')?.status === 'Unknown';
  if (!isReady(node)) return { text: isUnreachable ? 'Does not answer' : 'Not ready', tone: 'bad' };
  const pressures = Object.entries(NODE_CONDITIONS).filter(([type]) => findCondition(node, type)?.status === 'True');
  if (pressures.length > 0) return { text: `Ready, but ${pressures[0][1]}`, tone: 'bad' };
  return node.spec?.unschedulable ? { text: 'Cordoned', tone: 'warning' } : { text: 'Ready', tone: 'good' };
}

function nodeProblems(node) {
  const { name } = node.metadata;
  const link = href(objectPath({ group: '', version: 'v1', plural: 'nodes' }, '', name));
  const problem = (severity, text) => ({ severity, text: `Node ${name} ${text}.`, link, subjects: [`Node//${name}`] });
  const ready = findCondition(node, 'Ready');
  if (!isReady(node)) {
    const message = ready?.status === 'Unknown' ? 'does not answer' : `is not ready${messageSuffix(ready?.message)}`;
    return [problem('error', message)];
  }
  return Object.entries(NODE_CONDITIONS)
    .filter(([type]) => findCondition(node, type)?.status === 'True')
    .map(([, text]) => problem('error', text));
}

function messageSuffix(message) {
  return message ? `: ${message.replace(/\.$/, '')}` : '';
}

function deploymentProblems(deployment) {
  const { name, namespace } = deployment.metadata;
  const link = href(objectPath({ group: 'apps', version: 'v1', plural: 'deployments' }, namespace, name));
  const subjects = [`Deployment/${namespace}/${name}`];
  const problem = (text) => (
    [{ severity: 'error', text: `Deployment ${name} in ${namespace} ${text}.`, link, subjects }]
  );
  const failure = findCondition(deployment, 'ReplicaFailure');
  if (failure?.status === 'True') return problem(`cannot create pods${messageSuffix(failure.message)}`);
  return findCondition(deployment, 'Progressing')?.status === 'False' ? problem('has stopped rolling out') : [];
}

function jobProblems(job) {
  const { name, namespace } = job.metadata;
  const failed = findCondition(job, 'Failed');
  if (failed?.status !== 'True') return [];
  const link = href(objectPath({ group: 'batch', version: 'v1', plural: 'jobs' }, namespace, name));
  const text = `Job ${name} in ${namespace} has failed${messageSuffix(failed.message)}.`;
  return [{ severity: 'warning', text, link, subjects: [`Job/${namespace}/${name}`] }];
}

/** Returns one problem for all pods of an owner that have the same status. */
function podProblems(pods, now) {
  const groups = new Map();
  for (const pod of pods) {
    const status = problemStatus(pod, now);
    if (!status) continue;
    const owner = ownerOf(pod);
    const key = [pod.metadata.namespace, owner ?? pod.metadata.name, status].join('/');
    const group = groups.get(key);
    if (group) group.pods.push(pod);
    else groups.set(key, { status, owner, pods: [pod] });
  }
  return [...groups.values()].map(podGroupProblem);
}

function podGroupProblem({ status, owner, pods }) {
  const fallback = ['warning', `has the status ${status}`, `have the status ${status}`];
  const [severity, singular, plural] = POD_PROBLEMS[status] ?? fallback;
  const [{ metadata: { name, namespace } }] = pods;
  const link = href(objectPath({ group: '', version: 'v1', plural: 'pods' }, namespace, name));
  const text = pods.length === 1
    ? `Pod ${name} in ${namespace} ${singular}.`
    : `${formatCount(pods.length, 'pod')} of ${owner} in ${namespace} ${plural}.`;
  return { severity, text, link, subjects: pods.map(({ metadata }) => `Pod/${namespace}/${metadata.name}`) };
}

/** Returns the state of a row of the pod table as a text and a tone. */
export function podState(row) {
  const [, ready, text] = row.cells.map(String);
  const problem = problemStatus(row);
  if (problem) return { text, tone: POD_PROBLEMS[problem]?.[0] === 'error' ? 'bad' : 'warning' };
  return { text, tone: text === 'Running' && isFullyReady(ready) ? 'good' : '' };
}

/** Returns the time at which an event was last seen. */
export function lastSeen(event) {
  const { series, lastTimestamp, eventTime, firstTimestamp, metadata } = event;
  return series?.lastObservedTime || lastTimestamp || eventTime || firstTimestamp || metadata.creationTimestamp || '';
}

/** Returns the name of a pod's workload. For a Deployment, this is the ReplicaSet's name without the hash. */
export function ownerOf(pod) {
  const { metadata } = pod;
  const owner = (metadata.ownerReferences ?? []).find((reference) => reference.controller);
  const hash = metadata.labels?.['pod-template-hash'];
  return hash && owner?.name.endsWith(`-${hash}`) ? owner.name.slice(0, -hash.length - 1) : owner?.name;
}

/** Returns the status that makes a pod a problem, or null. The cells come from the pod table. */
export function problemStatus({ metadata, cells }, now = Date.now()) {
  const [, ready, displayStatus] = cells.map(String);
  const status = displayStatus.replace(/^Init:/, '');
  const isStarting = /^\d+\/\d+$/.test(status);
  const isOld = secondsSince(metadata.creationTimestamp, now) > START_TIMEOUT;
  if (['Completed', 'Succeeded'].includes(status)) return null;
  if (status === 'Terminating') return secondsSince(metadata.deletionTimestamp, now) > DELETION_TIMEOUT ? status : null;
  if (isStarting) return isOld ? 'PodInitializing' : null;
  if (status === 'Running' && isFullyReady(ready)) return null;
  return STARTING_STATUSES.has(status) && !isOld ? null : status;
}

/** Returns true for 2/2 and false for 1/2. */
function isFullyReady(ready) {
  const [readyCount, total] = ready.split('/');
  return readyCount === total;
}

/** Returns the state of the cluster in a few sentences. */
export function summarize({ nodes = [], pods = [] }, problems) {
  const ready = nodes.filter(isReady).length;
  return [
    nodes.length > 0 && (ready === nodes.length
      ? `${nodes.length === 1 ? 'The only node is' : `All ${nodes.length} nodes are`} ready.`
      : `${ready} of ${formatCount(nodes.length, 'node')} ${ready === 1 ? 'is' : 'are'} ready.`),
    `There ${pods.length === 1 ? 'is' : 'are'} ${pods.length === 0 ? 'no pods' : formatCount(pods.length, 'pod')}.`,
    problems.length === 0
      ? 'Nothing needs your attention.'
      : `${formatCount(problems.length, 'problem')} ${problems.length === 1 ? 'needs' : 'need'} your attention.`,
  ].filter(Boolean);
}

/** Returns how many pods of a workload are ready, as a text and a tone. `kind` is the workload's kind. */
export function workloadState(kind, { spec = {}, status = {} }) {
  if (kind === 'CronJob') {
    const active = (status.active ?? []).length;
    if (spec.suspend) return { text: 'suspended', tone: '' };
    return { text: active > 0 ? `${formatCount(active, 'job')} running` : `on schedule ${spec.schedule}`, tone: '' };
  }
  if (kind === 'Job') {
    const done = findCondition({ status }, 'Complete')?.status === 'True';
    const failed = findCondition({ status }, 'Failed')?.status === 'True';
    if (failed) return { text: 'failed', tone: 'bad' };
    if (done) return { text: 'complete', tone: 'good' };
    return { text: `${status.succeeded ?? 0} of ${spec.completions ?? 1} complete`, tone: '' };
  }
  const desired = kind === 'DaemonSet' ? status.desiredNumberScheduled ?? 0 : spec.replicas ?? 1;
  const ready = (kind === 'DaemonSet' ? status.numberReady : status.readyReplicas) ?? 0;
  if (desired === 0 && ready === 0) return { text: 'no pods wanted', tone: '' };
  return { text: `${ready} of ${desired} ready`, tone: readinessTone(ready, desired) };
}

function readinessTone(ready, desired) {
  if (ready >= desired) return 'good';
  return ready > 0 ? 'warning' : 'bad';
}
