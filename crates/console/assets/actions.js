// Actions on objects that need no editor: scale, restart and delete. Each asks for confirmation.

import { FIELD_MANAGER, apiPath, getJson, sendJson, withQuery } from './api.js';
import { el } from './dom.js';
import { ask, button } from './ui.js';

const RESTARTABLE = new Set(['Deployment', 'StatefulSet', 'DaemonSet']);
/** Deleting one of these also deletes a lot of other data, so the user has to type its name to confirm. */
const PRECIOUS = new Set([
  'Namespace', 'Node', 'CustomResourceDefinition', 'PersistentVolume', 'PersistentVolumeClaim',
]);

/**
 * Returns the buttons for an object. `run(action)` runs an action and shows its error; `ondeleted` is called at the
 * end.
 */
export function actionButtons(found, object, run, ondeleted) {
  const can = (verb) => found.verbs.includes(verb);
  return [
    found.subresources.includes('scale') && button('Scale', () => run(() => scale(found, object))),
    RESTARTABLE.has(found.knownKind) && button('Restart', () => run(() => restart(found, object))),
    can('delete') && button('Delete', () => run(() => remove(found, object, ondeleted)), { class: 'dangerous' }),
  ].filter(Boolean);
}

function patch(path, change) {
  return sendJson('PATCH', withQuery(path, { fieldManager: FIELD_MANAGER }), change, 'application/merge-patch+json');
}

async function scale(found, { metadata: { name, namespace } }) {
  const path = apiPath(found, namespace, name, 'scale');
  const { spec } = await getJson(path);
  const input = el('input', { type: 'number', min: 0, max: 2 ** 31 - 1, required: true, value: spec?.replicas ?? 0 });
  const field = el('label', {}, 'Number of pods ', input);
  if (await ask({ title: `Scale ${name}`, action: 'Scale', isValid: () => input.checkValidity() }, field)) {
    await patch(path, { spec: { replicas: input.valueAsNumber } });
  }
}

/** Replaces the pods one after another, as `kubectl rollout restart` does. */
async function restart(found, { metadata: { name, namespace } }) {
  const text = el('p', {}, 'Its pods are replaced as in an update.');
  if (!await ask({ title: `Restart ${name}?`, action: 'Restart' }, text)) return;
  const annotations = { 'kubectl.kubernetes.io/restartedAt': new Date().toISOString() };
  await patch(apiPath(found, namespace, name), { spec: { template: { metadata: { annotations } } } });
}

async function remove(found, { metadata: { name, namespace, uid } }, ondeleted) {
  const typed = el('input', { autocomplete: 'off', spellcheck: 'false' });
  const isPrecious = PRECIOUS.has(found.kind);
  const place = namespace ? ` in ${namespace}` : '';
  const confirmation = isPrecious && el('label', {}, `Type ${name} to confirm `, typed);
  const isValid = () => !isPrecious || typed.value === name;
  const title = `Delete ${found.kind} ${name}${place}?`;
  if (!await ask({ title, action: 'Delete', isValid, isDangerous: true }, confirmation)) return;
  // The precondition protects an object that has since been recreated with the same name.
  const options = { apiVersion: 'v1', kind: 'DeleteOptions', preconditions: { uid }, propagationPolicy: 'Background' };
  await sendJson('DELETE', apiPath(found, namespace, name), options);
  ondeleted();
}
