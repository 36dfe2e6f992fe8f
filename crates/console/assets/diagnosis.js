// Explains why a pod does not work, from its status and the end of its log.

import { apiPath, send, withQuery } from './api.js';
import { formatCount, stripControlSequences } from './format.js';
import { findCondition } from './health.js';
import { PODS } from './resources.js';

/** @import { KubeObject } from './resources.js' */

/**
 * @typedef {object} Diagnosis
 * @property {string} cause
 * @property {string} remedy
 * @property {string} [detail] The message of the node or the scheduler.
 * @property {{ container: string, previous: boolean }} [log] The log that probably has the reason.
 */

const IMAGE_REASONS = ['ErrImagePull', 'ImagePullBackOff', 'InvalidImageName', 'ErrImageNeverPull'];
const NORMAL_REASONS = ['ContainerCreating', 'PodInitializing', 'CrashLoopBackOff'];
const MAX_LOG_BYTES = 4000;

/**
 * Returns the containers of a pod with their states, in the order in which they start.
 * @param {KubeObject} pod
 * @returns {{ container: KubeObject, isInit: boolean, status: KubeObject }[]}
 */
export function containersOf({ spec, status = {} }) {
  return ['initContainer', 'container', 'ephemeralContainer'].flatMap((group) => (
    (spec[`${group}s`] ?? []).map((container) => ({
      container,
      isInit: group === 'initContainer',
      status: (status[`${group}Statuses`] ?? []).find(({ name }) => name === container.name) ?? {},
    }))
  ));
}

/**
 * Returns why a pod does not work, or null if its status shows no fault.
 * @param {KubeObject} pod
 * @returns {Diagnosis | null}
 */
export function diagnosePod(pod) {
  if (pod.metadata.deletionTimestamp || pod.status?.phase === 'Succeeded') return null;
  const scheduled = findCondition(pod, 'PodScheduled');
  if (scheduled?.reason === 'Unschedulable') {
    const remedy = 'Lower its requests, relax its constraints, or add a node.';
    return { cause: 'No node can run the pod.', detail: scheduled.message, remedy };
  }
  if (pod.status?.reason === 'Evicted') {
    const remedy = 'Free resources on the node, or raise the requests of the pod.';
    return { cause: 'The pod was evicted from its node.', detail: pod.status.message, remedy };
  }
  const isDebugger = (/** @type {KubeObject} */ container) => pod.spec.ephemeralContainers?.includes(container);
  return containersOf(pod).filter(({ container }) => !isDebugger(container)).map(diagnoseContainer).find(Boolean)
    ?? null;
}

/**
 * @param {{ container: KubeObject, status: KubeObject }} entry
 * @returns {Diagnosis | null}
 */
function diagnoseContainer({ container: { name, image, resources }, status }) {
  const { waiting, terminated, running } = status.state ?? {};
  const subject = `Container ${name}`;
  if (IMAGE_REASONS.includes(waiting?.reason)) {
    const remedy = 'Check the name and tag of the image, and the pull Secret if the registry is private.';
    return { cause: `${subject} cannot get the image ${image}.`, detail: waiting.message, remedy };
  }
  if (waiting?.reason && !NORMAL_REASONS.includes(waiting.reason)) {
    const remedy = waiting.reason === 'CreateContainerConfigError'
      ? 'Create the ConfigMap or Secret that it refers to, or correct the reference.'
      : 'Check its command and its volume mounts.';
    return { cause: `${subject} cannot start.`, detail: waiting.message ?? waiting.reason, remedy };
  }
  const end = terminated ?? status.lastState?.terminated;
  const isLooping = waiting?.reason === 'CrashLoopBackOff';
  if (!end || (running && status.ready) || (end.exitCode === 0 && !isLooping)) return null;
  const restarts = status.restartCount > 0 ? ` (${formatCount(status.restartCount, 'restart')} so far)` : '';
  const log = { container: name, previous: Boolean(running) };
  if (end.reason === 'OOMKilled') {
    const limit = resources?.limits?.memory;
    const remedy = limit ? `Raise its memory limit of ${limit}.` : 'Raise its memory request.';
    return { cause: `${subject} ran out of memory${restarts}.`, remedy, log };
  }
  const remedy = end.exitCode === 0
    ? 'Its command must keep running. For a task that ends, use a Job.'
    : 'Its log usually says why. If it worked before, put the earlier version back.';
  return { cause: `${subject} exited with code ${end.exitCode}${restarts}.`, detail: end.message, remedy, log };
}

/**
 * Resolves to the last lines of the log that a diagnosis points to, or to an empty string if they cannot be read.
 * @param {KubeObject} pod
 * @param {Diagnosis} diagnosis
 * @param {number} tailLines
 * @param {AbortSignal} signal
 */
export async function lastLogLines({ metadata }, { log }, tailLines, signal) {
  if (!log) return '';
  const path = apiPath(PODS, metadata.namespace, metadata.name, 'log');
  try {
    const response = await send(withQuery(path, { ...log, tailLines, limitBytes: MAX_LOG_BYTES }),
      { accept: '*/*', signal });
    return stripControlSequences(await response.text()).trimEnd();
  } catch {
    return '';
  }
}
