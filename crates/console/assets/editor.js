// Shows and edits an object as YAML. The server generates and parses the YAML, validates a change without storing it
// (dry run), and rejects a change that is based on an old version. Concurrent changes by others are merged.

import { FIELD_MANAGER, apiPath, send, warnings, withQuery } from './api.js';
import { diff, merge } from './diff.js';
import { el } from './dom.js';
import { button, errorMessage } from './ui.js';

const YAML = 'application/yaml';
const DIFF_CLASSES = { '+': 'added', '-': 'removed' };

/** Removes the managed fields, which only the server changes. The server keeps them if an update omits them. */
export function withoutManagedFields(yaml) {
  const lines = yaml.split('\n');
  const metadata = lines.indexOf('metadata:');
  const start = lines.findIndex((line, index) => index > metadata && /^ +managedFields:/.test(line));
  if (metadata < 0 || start < 0 || lines.slice(metadata + 1, start).some((line) => /^\S/.test(line))) return yaml;
  const indent = lines[start].search(/\S/);
  const item = `${' '.repeat(indent)}-`;
  const isInside = (line) => line.search(/\S/) > indent || line.startsWith(item) || line.trim() === '';
  let end = start + 1;
  while (end < lines.length && isInside(lines[end])) end += 1;
  return [...lines.slice(0, start), ...lines.slice(end)].join('\n');
}

/** Replaces the resource version in a YAML text. */
export function withVersion(yaml, version) {
  return yaml.replace(/^( +resourceVersion: *).*$/m, (_, key) => `${key}"${version}"`);
}

export function showEditor({ main, apiResource, object, signal }) {
  const { name, namespace } = object.metadata;
  const path = apiPath(apiResource, namespace, name);
  const canEdit = apiResource.verbs.includes('update');
  const text = el('textarea', {
    class: 'yaml', spellcheck: 'false', wrap: 'off', 'aria-label': `YAML of ${name}`, readonly: !canEdit,
  });
  const message = el('div', { role: 'status' });
  const preview = el('pre', { class: 'diff', 'aria-label': 'Changes' });
  const review = button('Review changes', () => run(reviewChanges), { class: 'main' });
  const save = button('Save', () => run(saveChanges), { class: 'main', hidden: true });
  /** The server's version of the text, on which the user's changes are based. */
  let base = '';

  const run = async (action) => {
    review.disabled = save.disabled = true;
    try {
      await action();
    } catch (error) {
      if (!signal.aborted) await handleError(error).catch((next) => showMessage(errorMessage(next)));
    }
    review.disabled = save.disabled = false;
  };
  const put = (dryRun) => {
    const url = withQuery(path, { fieldValidation: 'Strict', fieldManager: FIELD_MANAGER, dryRun });
    return send(url, { method: 'PUT', type: YAML, accept: YAML, body: text.value, signal });
  };
  const read = async () => withoutManagedFields(await (await send(path, { accept: YAML, signal })).text());
  const showMessage = (...parts) => message.replaceChildren(...parts);

  async function load() {
    base = await read();
    text.value = base;
    hidePreview();
    showMessage(canEdit ? '' : 'This resource cannot be changed.');
  }
  /** Hides the diff preview when it no longer matches the text. */
  function hidePreview() {
    preview.replaceChildren();
    save.hidden = true;
  }
  async function reviewChanges() {
    const response = await put('All');
    const result = withoutManagedFields(await response.text());
    const lines = diff(base, result);
    const diffLine = ([mark, line]) => el('span', { class: DIFF_CLASSES[mark] }, `${mark} ${line}\n`);
    preview.replaceChildren(...lines.map(diffLine));
    save.hidden = lines.length === 0;
    const acceptedText = 'The server accepts these changes. Nothing is stored yet.';
    showMessage(lines.length === 0 ? 'There is nothing to change.' : acceptedText, ...bulletList(warnings(response)));
  }
  async function saveChanges() {
    const response = await put('');
    base = withoutManagedFields(await response.text());
    text.value = base;
    hidePreview();
    showMessage('Saved.', ...bulletList(warnings(response)));
  }
  /** Shows an error. After a conflict, merges in the changes made by others. */
  async function handleError(error) {
    hidePreview();
    if (error.reason !== 'Conflict') return showMessage(errorMessage(error));
    const newest = await read();
    const merged = merge(base, text.value, newest);
    const version = /^ +resourceVersion: *["']?([^"'\n]*)/m.exec(newest)?.[1] ?? '';
    if (merged !== null) {
      [base, text.value] = [newest, merged];
      const notice = 'Somebody else has changed this object. The text now has their changes, too. Review it again.';
      return showMessage(notice);
    }
    const overwrite = button('Keep mine', () => {
      [base, text.value] = [newest, withVersion(text.value, version)];
      showMessage('Review your changes again: they undo those of others.');
    });
    const discard = button('Discard mine', () => run(load));
    return showMessage('Somebody else has changed the same lines meanwhile. ', overwrite, discard);
  }

  text.addEventListener('input', hidePreview);
  main.append(
    el('div', { class: 'toolbar' }, canEdit && review, canEdit && save, button('Read again', () => run(load))),
    message, preview, text,
  );
  run(load);
}

function bulletList(texts) {
  return texts.length > 0 ? [el('ul', {}, ...texts.map((text) => el('li', {}, text)))] : [];
}
