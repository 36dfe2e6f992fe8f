// The overview: a summary of the cluster's state, and the problems that need attention, most severe first.

import { apiPath, send } from './api.js';
import { usageCharts } from './chart.js';
import { el, throttle } from './dom.js';
import { parseQuantity } from './format.js';
import { findProblems, serverProblems, summarize } from './health.js';
import { errorMessage, heading } from './ui.js';
import { ALL_NODES, nodeSamples, onNodeSample } from './usage.js';
import { followList } from './watch.js';

const MAX_PROBLEMS = 100;
/** The lists by name. Pods are rows of their table, which contain the status that kubectl shows. */
const LISTS = {
  nodes: { resource: { group: '', version: 'v1', plural: 'nodes' }, isClusterScoped: true },
  pods: { resource: { group: '', version: 'v1', plural: 'pods' }, table: true },
  deployments: { resource: { group: 'apps', version: 'v1', plural: 'deployments' } },
  jobs: { resource: { group: 'batch', version: 'v1', plural: 'jobs' } },
};

export function showOverview(main, { query }, signal) {
  const namespace = query.get('ns') ?? '';
  const summary = el('div', { class: 'summary', role: 'status' }, 'Reading the state of the cluster…');
  const problems = el('ul', { class: 'problems' });
  const charts = el('section', { class: 'charts', 'aria-label': 'Usage of all nodes' });
  const lists = {};
  let readinessProblems = [];
  let renderedState = '';

  const update = throttle(() => {
    if (signal.aborted) return;
    if (lists.pods.error) {
      renderedState = '';
      summary.replaceChildren(errorMessage(lists.pods.error));
      return;
    }
    if (!lists.pods.isComplete) return;
    const objects = Object.fromEntries(Object.entries(lists).map(([name, list]) => [name, [...list.items.values()]]));
    const currentProblems = [...readinessProblems, ...findProblems(objects)];
    const sentences = summarize(objects, currentProblems).join(' ');
    // Replace elements only if their content changed, so that links keep focus and screen readers do not repeat it.
    const next = JSON.stringify([sentences, currentProblems]);
    if (next === renderedState) return;
    renderedState = next;
    summary.replaceChildren(sentences);
    problems.replaceChildren(...problemItems(currentProblems));
  }, 500);

  const drawCharts = () => charts.replaceChildren(...clusterCharts([...lists.nodes.items.values()]));
  for (const [name, { resource, isClusterScoped, table }] of Object.entries(LISTS)) {
    const path = apiPath(resource, isClusterScoped ? '' : namespace);
    lists[name] = followList(path, { table, signal, onchange: update });
  }
  const checkServer = () => readServerProblems(signal).then((result) => {
    readinessProblems = result;
    update();
  });
  onNodeSample(() => {
    drawCharts();
    checkServer();
  }, signal);
  checkServer();
  drawCharts();
  main.append(heading(namespace ? `Overview of ${namespace}` : 'Overview'), summary, problems, charts);
}

function problemItems(currentProblems) {
  const items = currentProblems.slice(0, MAX_PROBLEMS).map(({ severity, text, link }) => (
    el('li', { class: severity }, link ? el('a', { href: link }, text) : text)
  ));
  const more = currentProblems.length - items.length;
  return more > 0 ? [...items, el('li', {}, `And ${more} more.`)] : items;
}

async function readServerProblems(signal) {
  try {
    await send('/readyz?verbose', { accept: 'text/plain', signal });
    return [];
  } catch (error) {
    return signal.aborted ? [] : serverProblems(error.message);
  }
}

/** Returns the charts for the sum of all nodes, or none if there are no samples. */
function clusterCharts(nodes) {
  const amount = ({ status }, resource) => parseQuantity(status?.allocatable?.[resource]) || 0;
  const sum = (resource) => nodes.reduce((total, node) => total + amount(node, resource), 0);
  return usageCharts(nodeSamples.of(ALL_NODES), sum('cpu'), sum('memory'));
}
