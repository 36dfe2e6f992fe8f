// The nodes with their state and usage.

import { apiPath } from './api.js';
import { el, throttle } from './dom.js';
import { formatBytes, formatCores, parseQuantity } from './format.js';
import { nodeState } from './health.js';
import { ageColumn, tableView } from './list.js';
import { heading, objectLink, statusText } from './ui.js';
import { nodeSamples, onNodeSample } from './usage.js';
import { followList, keyOf } from './watch.js';

const NODES = { group: '', version: 'v1', plural: 'nodes' };
const ROLE_LABEL_PREFIX = 'node-role.kubernetes.io/';
/** Positions of the values in a usage sample, which is `[time, cores, bytes]`. */
const CPU_INDEX = 1;
const MEMORY_INDEX = 2;

export function showNodes(main, { query }, signal) {
  const view = tableView('Nodes', keyOf, query.get('q') ?? '');
  view.table.setColumns([
    { title: 'Name', text: ({ metadata }) => metadata.name, cell: (node) => objectLink(NODES, node) },
    {
      title: 'Status',
      text: (node) => nodeState(node).text,
      cell: (node) => statusText(nodeState(node).text, nodeState(node).tone),
    },
    { title: 'Roles', text: roles, isMinor: true },
    usageColumn('CPU', 'cpu', CPU_INDEX, formatCores),
    usageColumn('Memory', 'memory', MEMORY_INDEX, formatBytes),
    { title: 'Version', text: ({ status }) => status?.nodeInfo?.kubeletVersion ?? '', isMinor: true },
    ageColumn(),
  ]);
  const list = followList(apiPath(NODES), { signal, onchange: throttle(() => view.update(list), 250) });
  onNodeSample(() => view.table.refresh(), signal);
  main.append(heading('Nodes', ' ', view.count), view.toolbar, view.message, view.table.node);
}

function roles({ metadata }) {
  const labels = Object.keys(metadata.labels ?? {}).filter((label) => label.startsWith(ROLE_LABEL_PREFIX));
  return labels.map((label) => label.slice(ROLE_LABEL_PREFIX.length)).join(', ');
}

/** Returns the column for the usage of a resource. `index` is the index of its value in a sample. */
function usageColumn(title, resource, index, format) {
  const usageOf = (node) => {
    const used = nodeSamples.latest(node.metadata.name)?.[index];
    const allocatable = parseQuantity(node.status?.allocatable?.[resource]);
    const text = used === undefined ? `${format(allocatable)}` : `${format(used)} of ${format(allocatable)}`;
    return { used, allocatable, text };
  };
  return {
    title,
    text: (node) => usageOf(node).text,
    sort: (node) => usageOf(node).used ?? -1,
    cell: (node) => {
      const { used, allocatable, text } = usageOf(node);
      // Hidden from screen readers, because the text next to it has the same information.
      const level = { value: used, max: allocatable, high: allocatable * 0.9, 'aria-hidden': 'true' };
      return el('span', { class: 'usage' }, used !== undefined && el('meter', level), text);
    },
  };
}
