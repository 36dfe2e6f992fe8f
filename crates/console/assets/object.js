// The view of one object, with tabs for its events and its YAML, and for pods the log and a terminal.

import { actionButtons } from './actions.js';
import { apiPath } from './api.js';
import { usageCharts } from './chart.js';
import { describe } from './describe.js';
import { el, throttle } from './dom.js';
import { showObjectEvents } from './events.js';
import { formatSelector, parseQuantity } from './format.js';
import { tableColumns, tableView } from './list.js';
import { findKind, findResource, unknownResourceError } from './resources.js';
import { href, listPath, objectPath, parseObjectPath } from './router.js';
import { button, errorMessage, heading } from './ui.js';
import { nodeSamples, onNodeSample, podSamples, samplePod } from './usage.js';
import { followList, followObject, keyOf } from './watch.js';

const PODS = { group: '', version: 'v1', plural: 'pods' };
/** The tabs by name. Some apply to only one kind. The larger ones are loaded when they are opened. */
const TABS = {
  '': { title: 'Overview', show: showSummary },
  events: { title: 'Events', show: showObjectEvents },
  log: { title: 'Log', kind: 'Pod', show: loadTab('./log.js', 'showLog') },
  terminal: { title: 'Terminal', kind: 'Pod', show: loadTab('./terminal.js', 'showTerminal') },
  yaml: { title: 'YAML', show: loadTab('./editor.js', 'showEditor') },
};

function loadTab(file, name) {
  return async (view) => {
    const { [name]: show } = await import(file);
    if (!view.signal.aborted) show(view);
  };
}

/** Resolves a reference, which has a kind instead of a resource, and redirects to the object. */
export async function followReference({ path: [, apiVersion, kind, namespace, name] }) {
  const apiResource = await findKind(apiVersion, kind);
  if (!apiResource) throw new Error(`The cluster has no kind ${kind} in ${apiVersion}.`);
  // A namespaced object may be owned by a cluster-scoped one, such as a node.
  location.replace(href(objectPath(apiResource, apiResource.isNamespaced ? namespace : '', name)));
}

export async function showObject(main, { path }, signal) {
  const { resource, namespace, name, tab } = parseObjectPath(path);
  const apiResource = await findResource(resource);
  if (signal.aborted) return;
  if (!apiResource) throw unknownResourceError(resource);
  const banner = el('div');
  const message = el('div');
  const actions = el('div', { class: 'actions' });
  const content = el('div', { class: 'content' });
  // The `observers` are called with the object whenever it changes.
  const view = { main: content, apiResource, object: null, observers: [], signal };
  const run = async (action) => {
    message.replaceChildren();
    await action().catch((error) => message.replaceChildren(errorMessage(error)));
  };
  const goToList = () => { location.hash = href(listPath(resource), { ns: namespace }); };
  const title = heading(name, ' ', el('small', {}, apiResource.kind, namespace && ` in ${namespace}`));
  main.append(title, actions, tabs(apiResource, namespace, name, tab), banner, message, content);

  let isDeleted = false;
  const onchange = (object) => {
    const previous = view.object;
    isDeleted ||= previous !== null && object?.metadata.uid !== previous.metadata.uid;
    if (!object) {
      banner.replaceChildren(errorMessage({ message: `This ${apiResource.kind} has been deleted.` }));
      actions.replaceChildren();
    } else if (!previous) {
      view.object = object;
      actions.replaceChildren(...actionButtons(apiResource, object, run, goToList));
      run(async () => (TABS[tab] ?? TABS['']).show(view));
    } else if (!isDeleted) {
      view.object = object;
      view.observers.forEach((observer) => observer(object));
    } else {
      // Keep showing the deleted object, such as the log of a failed pod, until the user leaves the page.
      const text = `This ${apiResource.kind} has been deleted. There is a new one with its name.`;
      banner.replaceChildren(errorMessage({ message: text }), button('Show the new one', reload));
    }
  };
  const onerror = (error) => {
    if (!isDeleted) banner.replaceChildren(...(error ? [errorMessage(error)] : []));
  };
  followObject(apiPath(resource, namespace), name, { signal, onchange, onerror });
}

function reload() {
  dispatchEvent(new HashChangeEvent('hashchange'));
}

function tabs(apiResource, namespace, name, current) {
  const visibleTabs = Object.entries(TABS).filter(([, { kind }]) => !kind || kind === apiResource.knownKind);
  return el('nav', { class: 'tabs', 'aria-label': 'Parts of this object' }, ...visibleTabs.map(([tab, { title }]) => {
    const url = href(objectPath(apiResource, namespace, name, tab));
    return el('a', { href: url, 'aria-current': tab === current && 'page' }, title);
  }));
}

function showSummary({ main, apiResource, object, observers, signal }) {
  const description = el('div');
  const charts = el('div', { class: 'charts' });
  const update = (current) => {
    const open = [...description.querySelectorAll('details')].map((details) => details.open);
    description.replaceChildren(...describe(apiResource.knownKind, current));
    // Sections that the user has expanded stay open.
    const details = description.querySelectorAll('details');
    if (open.length === details.length) details.forEach((element, index) => { element.open = open[index]; });
  };
  let latest = object;
  const updateLater = throttle(() => update(latest), 1000);
  observers.push((current) => {
    latest = current;
    updateLater();
  });
  update(object);
  main.append(charts, description);
  showUsage(charts, apiResource.knownKind, object, signal);
  const query = podQuery(apiResource.knownKind, object);
  if (query) showPods(main, object.metadata.namespace, query, signal);
}

function showUsage(charts, kind, { metadata: { name, namespace }, status, spec }, signal) {
  if (kind === 'Node') {
    const limits = ['cpu', 'memory'].map((resource) => parseQuantity(status?.allocatable?.[resource]));
    const drawNode = () => charts.replaceChildren(...usageCharts(nodeSamples.of(name), ...limits));
    drawNode();
    onNodeSample(drawNode, signal);
  }
  if (kind === 'Pod') {
    const limits = ['cpu', 'memory'].map((resource) => limitOf(spec.containers, resource));
    const drawPod = () => charts.replaceChildren(...usageCharts(podSamples.of(`${namespace}/${name}`), ...limits));
    drawPod();
    samplePod(namespace, name, drawPod, signal);
  }
}

/** Returns the sum of the containers' limits, or 0 if any container has no limit. */
export function limitOf(containers, resource) {
  const limits = containers.map(({ resources }) => parseQuantity(resources?.limits?.[resource]));
  return limits.reduce((sum, limit) => sum + limit, 0) || 0;
}

/** Returns the parameters that select the pods of an object, or null if it has none. */
export function podQuery(kind, { metadata, spec }) {
  if (kind === 'Node') return { fieldSelector: `spec.nodeName=${metadata.name}` };
  if (kind === 'Service') {
    return spec.selector ? { labelSelector: formatSelector({ matchLabels: spec.selector }) } : null;
  }
  const hasSelector = spec?.selector?.matchLabels || spec?.selector?.matchExpressions;
  const isWorkload = ['Deployment', 'StatefulSet', 'DaemonSet', 'ReplicaSet', 'Job'].includes(kind);
  return isWorkload && hasSelector ? { labelSelector: formatSelector(spec.selector) } : null;
}

function showPods(main, namespace, query, signal) {
  const view = tableView('Pods', keyOf, '');
  let hasColumns = false;
  const list = followList(apiPath(PODS, namespace), {
    query,
    table: true,
    signal,
    onchange: throttle(() => {
      if (!hasColumns) view.table.setColumns(tableColumns(PODS, list.columns, !namespace));
      hasColumns ||= list.columns.length > 0;
      view.update(list);
    }, 250),
  });
  main.append(el('h2', {}, 'Pods ', view.count), view.message, view.table.node);
}
