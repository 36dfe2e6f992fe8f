// The workloads with the state of their pods.

import { apiPath } from './api.js';
import { throttle } from './dom.js';
import { workloadState } from './health.js';
import { ageColumn, namespaceColumn, tableView } from './list.js';
import { heading, objectLink, statusText } from './ui.js';
import { followList, keyOf } from './watch.js';

const KINDS = {
  Deployment: { group: 'apps', version: 'v1', plural: 'deployments' },
  StatefulSet: { group: 'apps', version: 'v1', plural: 'statefulsets' },
  DaemonSet: { group: 'apps', version: 'v1', plural: 'daemonsets' },
  CronJob: { group: 'batch', version: 'v1', plural: 'cronjobs' },
  Job: { group: 'batch', version: 'v1', plural: 'jobs' },
};

export function showWorkloads(main, { query }, signal) {
  const namespace = query.get('ns') ?? '';
  const view = tableView('Workloads', (item) => `${item.kind}/${keyOf(item)}`, query.get('q') ?? '');
  const state = (item) => workloadState(item.kind, item);
  view.table.setColumns([
    { title: 'Name', text: ({ metadata }) => metadata.name, cell: (item) => objectLink(KINDS[item.kind], item) },
    ...(namespace ? [] : [namespaceColumn()]),
    { title: 'Kind', text: ({ kind }) => kind },
    { title: 'Pods', text: (item) => state(item).text, cell: (item) => statusText(state(item).text, state(item).tone) },
    { title: 'Images', text: images, isMinor: true },
    ageColumn(),
  ]);
  const lists = new Map();
  const update = throttle(() => {
    const items = new Map();
    let error = null;
    for (const [kind, list] of lists) {
      error ??= list.error;
      for (const item of list.items.values()) {
        // The items of a list have no `kind` field.
        item.kind = kind;
        if (!isOwnedByCronJob(item)) items.set(`${kind}/${keyOf(item)}`, item);
      }
    }
    view.update({ items, error });
  }, 250);
  for (const [kind, resource] of Object.entries(KINDS)) {
    lists.set(kind, followList(apiPath(resource, namespace), { signal, onchange: update }));
  }
  main.append(heading('Workloads', ' ', view.count), view.toolbar, view.message, view.table.node);
}

function isOwnedByCronJob({ metadata }) {
  return (metadata.ownerReferences ?? []).some(({ kind }) => kind === 'CronJob');
}

function images({ spec }) {
  const template = spec?.jobTemplate?.spec?.template ?? spec?.template;
  return (template?.spec?.containers ?? []).map(({ image }) => image).join(', ');
}
