// Lists the objects of any resource, including custom resources, with the columns that kubectl shows.

import { apiPath } from './api.js';
import { el, relativeTime, throttle } from './dom.js';
import { formatAge, formatCount } from './format.js';
import { problemStatus } from './health.js';
import { findResource, unknownResourceError } from './resources.js';
import { href, parseObjectPath, parseRoute } from './router.js';
import { Table } from './table.js';
import { errorMessage, heading, objectLink, statusText } from './ui.js';
import { followList, keyOf } from './watch.js';

/** Columns that kubectl only shows with `-o wide`, but which are useful here. */
const EXTRA_COLUMNS = new Set(['pods Node', 'nodes Internal-IP']);
const TONES = { Running: 'good', Ready: 'good', Active: 'good', Bound: 'good', True: 'good' };

export async function showList(main, { path, query }, signal) {
  const { resource } = parseObjectPath(path);
  const apiResource = await findResource(resource);
  if (signal.aborted) return;
  if (!apiResource) throw unknownResourceError(resource);
  const namespace = apiResource.isNamespaced ? query.get('ns') ?? '' : '';
  const view = tableView(apiResource.kind, keyOf, query.get('q') ?? '');
  let columns = '';
  const list = followList(apiPath(resource, namespace), { table: true, signal, onchange: throttle(update, 250) });

  function update() {
    const next = JSON.stringify(list.columns);
    if (next !== columns) {
      columns = next;
      view.table.setColumns(tableColumns(apiResource, list.columns, !namespace));
    }
    view.update(list);
  }
  main.append(heading(apiResource.kind, ' ', view.count), view.toolbar, view.message, view.table.node);
}

/**
 * Returns the parts of a view with one table: a filter (also stored in the URL), the number of items and a slot
 * for an error. `update(list)` shows the items of a list.
 */
export function tableView(label, identify, filter) {
  const table = new Table(label, identify);
  const number = el('small', { role: 'status' });
  const message = el('div');
  const input = el('input', { type: 'search', value: filter, placeholder: 'Filter', 'aria-label': `Filter ${label}` });
  const showCount = (total) => {
    const text = table.matchCount === total
      ? formatCount(total, 'item')
      : `${table.matchCount} of ${formatCount(total, 'item')}`;
    if (number.textContent !== text) number.textContent = text;
  };
  let items = [];
  input.addEventListener('input', throttle(() => {
    if (!input.isConnected) return;
    const { path, query } = parseRoute(location.hash);
    history.replaceState(null, '', href(path, { ...Object.fromEntries(query), q: input.value }));
    table.setFilter(input.value);
    showCount(items.length);
  }, 100));
  table.setFilter(filter);
  return {
    table,
    message,
    count: number,
    toolbar: el('div', { class: 'toolbar' }, input),
    update(list) {
      items = [...list.items.values()];
      table.setItems(items);
      showCount(items.length);
      message.replaceChildren(...(list.error ? [errorMessage(list.error)] : []));
    },
  };
}

/** Returns the columns for a table's column definitions. Without definitions, the columns are name and age. */
export function tableColumns({ plural, group, version }, definitions, hasNamespace) {
  const resource = { group, version, plural };
  const name = { title: 'Name', text: ({ metadata }) => metadata.name, cell: (item) => objectLink(resource, item) };
  const columns = definitions.flatMap((definition, index) => {
    const title = definition.name;
    if (definition.priority > 0 && !EXTRA_COLUMNS.has(`${plural} ${title}`)) return [];
    if (index === 0 && title === 'Name') return [];
    if (title === 'Age') return [ageColumn()];
    const text = ({ cells }) => toText(cells?.[index]);
    const isStatus = title === 'Status' || title === 'Phase' || title === 'Ready';
    const cell = isStatus ? (item) => statusText(text(item), tone(plural, item, text(item))) : undefined;
    return [{ title, text, sort: (item) => toNumber(text(item)), cell, isMinor: definition.priority > 0 }];
  });
  if (definitions.length === 0) columns.push(ageColumn());
  return [name, ...(hasNamespace ? [namespaceColumn()] : []), ...columns];
}

function toText(cell) {
  return typeof cell === 'number' ? cell : String(cell ?? '');
}

/** Returns the number in a string such as `5 (2m ago)`. Other strings are returned unchanged. */
export function toNumber(text) {
  return /^\d+( \(|$)/.test(text) ? Number.parseInt(text, 10) : text;
}

function tone(plural, item, text) {
  if (plural === 'pods' && text === String(item.cells?.[2])) return problemStatus(item) ? 'bad' : TONES[text];
  return /NotReady|Failed|Error|Lost/.test(text) ? 'bad' : TONES[text];
}

export function namespaceColumn() {
  return { title: 'Namespace', text: ({ metadata }) => metadata.namespace ?? '' };
}

export function ageColumn() {
  const created = ({ metadata }) => metadata.creationTimestamp ?? '';
  return {
    title: 'Age',
    text: (item) => formatAge(created(item)),
    sort: (item) => -Date.parse(created(item)) || 0,
    cell: (item) => relativeTime(created(item)),
  };
}
