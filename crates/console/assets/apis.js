// All resources that the cluster serves, custom ones included.

import { el } from './dom.js';
import { tableView } from './list.js';
import { allResources } from './resources.js';
import { href, listPath } from './router.js';
import { heading } from './ui.js';

export async function showApis(main, { query }, signal) {
  const resources = await allResources({ skipCache: true });
  if (signal.aborted) return;
  const view = tableView('Resources', ({ group, plural }) => `${group}/${plural}`, query.get('q') ?? '');
  const ns = query.get('ns');
  view.table.setColumns([
    {
      title: 'Kind',
      text: ({ kind }) => kind,
      cell: (resource) => el('a', { href: href(listPath(resource), { ns }) }, resource.kind),
    },
    { title: 'Resource', text: ({ plural }) => plural },
    { title: 'Group', text: ({ group, version }) => (group ? `${group}/${version}` : version) },
    { title: 'In namespaces', text: ({ isNamespaced }) => (isNamespaced ? 'yes' : 'no'), isMinor: true },
  ]);
  const listable = resources.filter(({ isPreferred, verbs }) => isPreferred && verbs.includes('list'));
  view.update({ items: new Map(listable.map((resource) => [resource, resource])), error: null });
  main.append(heading('Resources', ' ', view.count), view.toolbar, view.table.node);
}
