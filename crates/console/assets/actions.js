// Actions on objects that need no editor: scale, restart and delete. Each asks for confirmation.

import { FIELD_MANAGER, apiPath, getJson, sendJson, withQuery } from './api.js';
import { el } from './dom.js';
import { confirmDialog, button } from './ui.js';

const RESTARTABLE_KINDS = new Set(['Deployment', 'StatefulSet', 'DaemonSet']);
/** Deleting one of these also deletes a lot of other data, so the user has to type its name to confirm. */
const CRITICAL_KINDS = new Set([
  'Namespace', 'Node', 'CustomResourceDefinition', 'PersistentVolume', 'PersistentVolumeClaim',
]);

/**
 * Returns the buttons for an object. `run(action)` runs an action and shows its error; `ondeleted` is called after
 * a deletion.
 */
export function actionButtons(resource, object, run, ondeleted) {
  const can = (verb) => resource.verbs.includes(verb);
  return [
    resource.subresources.includes('scale') && button('Scale', () => run(() => scale(resource, object))),
    RESTARTABLE_KINDS.has(resource.knownKind) && button('Restart', () => run(() => restart(resource, object))),
    can('delete')
      && button('Delete', () => run(() => deleteObject(resource, object, ondeleted)), { class: 'dangerous' }),
  ].filter(Boolean);
}

function patch(path, change) {
  return sendJson('PATCH', withQuery(path, { fieldManager: FIELD_MANAGER }), change, 'application/merge-patch+json');
}

async function scale(resource, { metadata: { name, namespace } }) {
  const path = apiPath(resource, namespace, name, 'scale');
  const { spec } = await getJson(path);
  const input = el('input', { type: 'number', min: 0, max: 2 ** 31 - 1, required: true, value: spec?.replicas ?? 0 });
  const field = el('label', {}, 'Number of pods ', input);
  if (await confirmDialog({ title: `Scale ${name}`, action: 'Scale', isValid: () => input.checkValidity() }, field)) {
    await patch(path, { spec: { replicas: input.valueAsNumber } });
  }
}

/** Replaces the pods one after another, as `kubectl rollout restart` does. */
async function restart(resource, { metadata: { name, namespace } }) {
  const text = el('p', {}, 'Its pods are replaced as in an update.');
  if (!await confirmDialog({ title: `Restart ${name}?`, action: 'Restart' }, text)) return;
  const annotations = { 'kubectl.kubernetes.io/restartedAt': new Date().toISOString() };
  await patch(apiPath(resource, namespace, name), { spec: { template: { metadata: { annotations } } } });
}

async function deleteObject(resource, { metadata: { name, namespace, uid } }, ondeleted) {
  const nameInput = el('input', { autocomplete: 'off', spellcheck: 'false' });
  const isCritical = CRITICAL_KINDS.has(resource.kind);
  const namespaceSuffix = namespace ? ` in ${namespace}` : '';
  const confirmation = isCritical && el('label', {}, `Type ${name} to confirm `, nameInput);
  const isValid = () => !isCritical || nameInput.value === name;
  const title = `Delete ${resource.kind} ${name}${namespaceSuffix}?`;
  if (!await confirmDialog({ title, action: 'Delete', isValid, isDangerous: true }, confirmation)) return;
  // The precondition protects an object that has since been recreated with the same name.
  const options = { apiVersion: 'v1', kind: 'DeleteOptions', preconditions: { uid }, propagationPolicy: 'Background' };
  await sendJson('DELETE', apiPath(resource, namespace, name), options);
  ondeleted();
}
