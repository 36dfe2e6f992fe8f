// Lists events, newest first.

import { apiPath } from './api.js';
import { el, relativeTime, throttle } from './dom.js';
import { formatAge } from './format.js';
import { namespaceColumn, tableView } from './list.js';
import { href, referencePath } from './router.js';
import { heading, statusText } from './ui.js';
import { followList, keyOf } from './watch.js';

const EVENTS = { group: '', version: 'v1', plural: 'events' };

/** Returns the time at which an event was last seen. */
export function lastSeen({ series, lastTimestamp, eventTime, firstTimestamp, metadata }) {
  return series?.lastObservedTime || lastTimestamp || eventTime || firstTimestamp || metadata.creationTimestamp || '';
}

function columns({ hasObject, hasNamespace }) {
  const objectName = ({ involvedObject: { kind = '', name = '' } }) => `${kind} ${name}`;
  return [
    {
      title: 'Last seen',
      text: (event) => formatAge(lastSeen(event)),
      sort: (event) => -Date.parse(lastSeen(event)) || 0,
      cell: (event) => relativeTime(lastSeen(event)),
    },
    {
      title: 'Reason',
      text: ({ reason }) => reason ?? '',
      cell: ({ reason, type }) => statusText(reason ?? '', type === 'Warning' && 'bad'),
    },
    ...(hasObject ? [{
      title: 'Object',
      text: objectName,
      cell: (event) => el('a', { href: href(referencePath(event.involvedObject)) }, objectName(event)),
    }] : []),
    ...(hasNamespace ? [{ ...namespaceColumn(), isMinor: true }] : []),
    { title: 'Message', text: ({ message }) => message ?? '' },
    { title: 'Count', text: ({ series, count }) => series?.count ?? count ?? 1, isMinor: true },
  ];
}

export function showEvents(main, { query }, signal) {
  const namespace = query.get('ns') ?? '';
  const view = tableView('Events', keyOf, query.get('q') ?? '');
  view.table.setColumns(columns({ hasObject: true, hasNamespace: !namespace }));
  const list = followList(apiPath(EVENTS, namespace), { signal, onchange: throttle(() => view.update(list), 250) });
  main.append(heading('Events', ' ', view.count), view.toolbar, view.message, view.table.node);
}

/** Shows the events for an object. Events for cluster-scoped objects are in the `default` namespace. */
export function showObjectEvents({ main, apiResource: { kind }, object: { metadata: { name, namespace } }, signal }) {
  const view = tableView('Events', keyOf, '');
  view.table.setColumns(columns({ hasObject: false, hasNamespace: false }));
  const fieldSelector = `involvedObject.kind=${kind},involvedObject.name=${name}`;
  const path = apiPath(EVENTS, namespace ?? 'default');
  const list = followList(path, { query: { fieldSelector }, signal, onchange: throttle(() => view.update(list), 250) });
  main.append(el('h2', {}, 'Events ', view.count), view.message, view.table.node);
}
