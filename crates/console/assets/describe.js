// Describes an object: its metadata, the key fields of its kind, its conditions and its containers.

import { el, relativeTime } from './dom.js';
import { formatBytes, formatContainerState, formatCores, parseQuantity } from './format.js';
import { nodeState, workloadState } from './health.js';
import { href, objectPath, referencePath } from './router.js';
import { definitionList, plainTable, statusText } from './ui.js';

const NODES = { group: '', version: 'v1', plural: 'nodes' };
const WORKLOADS = new Set(['Deployment', 'StatefulSet', 'DaemonSet', 'ReplicaSet', 'Job', 'CronJob']);

/** The most important fields of some kinds, as names and values. */
const KIND_FIELDS = {
  Pod: ({ spec, status = {} }) => [
    ['Phase', status.phase],
    ['Reason', [status.reason, status.message].filter(Boolean).join(': ')],
    ['Node', spec.nodeName && link(objectPath(NODES, '', spec.nodeName), spec.nodeName)],
    ['Address', status.podIP],
    ['Service account', spec.serviceAccountName],
  ],
  Node: (node) => [
    ['State', statusText(nodeState(node).text, nodeState(node).tone)],
    ['Addresses', (node.status?.addresses ?? []).map(({ address }) => address).join(', ')],
    ['Capacity for pods', formatCapacity(node.status?.allocatable)],
    ['System', node.status?.nodeInfo?.osImage],
    ['Kernel', node.status?.nodeInfo?.kernelVersion],
    ['Container runtime', node.status?.nodeInfo?.containerRuntimeVersion],
    ['Version', node.status?.nodeInfo?.kubeletVersion],
    ['Taints', (node.spec?.taints ?? []).map(formatTaint).join(', ')],
  ],
  Service: ({ spec, status }) => [
    ['Type', spec.type],
    ['Cluster address', spec.clusterIP],
    ['External address', (status?.loadBalancer?.ingress ?? []).map(({ ip, hostname }) => ip ?? hostname).join(', ')],
    ['Ports', (spec.ports ?? []).map(formatServicePort).join(', ')],
  ],
};

function link(path, text) {
  return el('a', { href: href(path) }, text);
}

function formatTaint({ key, value, effect }) {
  return `${key}${value ? `=${value}` : ''}:${effect}`;
}

function formatServicePort({ port, nodePort, protocol }) {
  return `${port}${nodePort ? `:${nodePort}` : ''}/${protocol}`;
}

function formatCapacity({ cpu, memory, pods } = {}) {
  const [cores, bytes] = [formatCores(parseQuantity(cpu)), formatBytes(parseQuantity(memory))];
  return cpu && `${cores} CPU cores, ${bytes} memory, ${pods} pods`;
}

/** Returns the elements that describe an object. `kind` is empty if the page does not know it. */
export function describe(kind, object) {
  const { metadata } = object;
  const owners = (metadata.ownerReferences ?? []).map((owner) => (
    link(referencePath({ ...owner, namespace: metadata.namespace }), `${owner.kind} ${owner.name}`)
  ));
  const state = WORKLOADS.has(kind) && workloadState(kind, object);
  return [
    definitionList([
      ['Pods', state && statusText(state.text, state.tone)],
      ...(KIND_FIELDS[kind]?.(object) ?? []),
      ['Controlled by', owners.length > 0 && el('span', {}, ...owners)],
      ['Created', relativeTime(metadata.creationTimestamp)],
      ['Being deleted since', relativeTime(metadata.deletionTimestamp)],
      ['Waits for finalizers', metadata.deletionTimestamp && (metadata.finalizers ?? []).join(', ')],
    ]),
    keyValueList('Labels', metadata.labels),
    keyValueList('Annotations', metadata.annotations),
    kind === 'Pod' && containersSection(object),
    conditionsSection(object.status?.conditions),
  ].filter(Boolean);
}

function keyValueList(title, values = {}) {
  const items = Object.entries(values).map(([key, value]) => el('li', {}, el('code', {}, `${key}: ${value}`)));
  if (items.length === 0) return null;
  return el('details', { open: title === 'Labels' }, el('summary', {}, title), el('ul', { class: 'pairs' }, ...items));
}

function conditionsSection(items) {
  if (!Array.isArray(items) || items.length === 0) return null;
  const rows = items.map(({ type, status, reason, message, lastTransitionTime }) => [
    type, status, relativeTime(lastTransitionTime), [reason, message].filter(Boolean).join(': '),
  ]);
  const titles = ['Type', 'Status', 'Since', 'Reason'];
  return el('section', {}, el('h2', {}, 'Conditions'), plainTable('Conditions', titles, rows));
}

/** Returns the containers of a pod with their states, in the order in which they start. */
export function containersOf({ spec, status = {} }) {
  return ['initContainer', 'container', 'ephemeralContainer'].flatMap((group) => (
    (spec[`${group}s`] ?? []).map((container) => ({
      container,
      isInit: group === 'initContainer',
      status: (status[`${group}Statuses`] ?? []).find(({ name }) => name === container.name) ?? {},
    }))
  ));
}

function containersSection(pod) {
  const rows = containersOf(pod).map(({ container, isInit, status }) => {
    const tone = status.state?.waiting || status.state?.terminated?.exitCode > 0 ? 'bad' : status.ready && 'good';
    return [
      `${container.name}${isInit ? ' (init)' : ''}`,
      statusText(formatContainerState(status.state) || 'not started', tone),
      String(status.restartCount ?? 0),
      formatContainerState(status.lastState),
      container.image,
    ];
  });
  const titles = ['Name', 'State', 'Restarts', 'Before that', 'Image'];
  return el('section', {}, el('h2', {}, 'Containers'), plainTable('Containers', titles, rows));
}
