// Shows and edits an object as YAML. The server generates and parses the YAML, validates a change without storing it
// (dry run), and rejects a change that is based on an old version. Concurrent changes by others are merged.

import { FIELD_MANAGER, apiPath, send, warnings, withQuery } from './api.js';
import { diff, merge } from './diff.js';
import { el } from './dom.js';
import { button, errorMessage } from './ui.js';

const YAML = 'application/yaml';
const MARKS = { '+': 'added', '-': 'removed' };

/** Removes the managed fields, which only the server changes. The server keeps them if an update omits them. */
export function withoutManagedFields(yaml) {
  const lines = yaml.split('\n');
  const metadata = lines.indexOf('metadata:');
  const start = lines.findIndex((line, at) => at > metadata && /^ +managedFields:/.test(line));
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

export function showEditor({ main, found, object, signal }) {
  const { name, namespace } = object.metadata;
  const path = apiPath(found, namespace, name);
  const canEdit = found.verbs.includes('update');
  const text = el('textarea', {
    class: 'yaml', spellcheck: 'false', wrap: 'off', 'aria-label': `YAML of ${name}`, readonly: !canEdit,
  });
  const message = el('div', { role: 'status' });
  const changed = el('pre', { class: 'diff', 'aria-label': 'Changes' });
  const review = button('Review changes', () => run(check), { class: 'main' });
  const save = button('Save', () => run(store), { class: 'main', hidden: true });
  /** The server's version of the text, on which the user's changes are based. */
  let base = '';

  const run = async (action) => {
    review.disabled = save.disabled = true;
    try {
      await action();
    } catch (error) {
      if (!signal.aborted) await explain(error).catch((next) => say(errorMessage(next)));
    }
    review.disabled = save.disabled = false;
  };
  const put = (dryRun) => {
    const address = withQuery(path, { fieldValidation: 'Strict', fieldManager: FIELD_MANAGER, dryRun });
    return send(address, { method: 'PUT', type: YAML, accept: YAML, body: text.value, signal });
  };
  const read = async () => withoutManagedFields(await (await send(path, { accept: YAML, signal })).text());
  const say = (...parts) => message.replaceChildren(...parts);

  async function load() {
    base = await read();
    text.value = base;
    forget();
    say(canEdit ? '' : 'This resource cannot be changed.');
  }
  /** Hides the diff preview when it no longer matches the text. */
  function forget() {
    changed.replaceChildren();
    save.hidden = true;
  }
  async function check() {
    const response = await put('All');
    const result = withoutManagedFields(await response.text());
    const lines = diff(base, result);
    changed.replaceChildren(...lines.map(([mark, line]) => el('span', { class: MARKS[mark] }, `${mark} ${line}\n`)));
    save.hidden = lines.length === 0;
    const accepted = 'The server accepts these changes. Nothing is stored yet.';
    say(lines.length === 0 ? 'There is nothing to change.' : accepted, ...list(warnings(response)));
  }
  async function store() {
    const response = await put('');
    base = withoutManagedFields(await response.text());
    text.value = base;
    forget();
    say('Saved.', ...list(warnings(response)));
  }
  /** Shows an error. After a conflict, merges in the changes made by others. */
  async function explain(error) {
    forget();
    if (error.reason !== 'Conflict') return say(errorMessage(error));
    const newest = await read();
    const merged = merge(base, text.value, newest);
    const version = /^ +resourceVersion: *["']?([^"'\n]*)/m.exec(newest)?.[1] ?? '';
    if (merged !== null) {
      [base, text.value] = [newest, merged];
      return say('Somebody else has changed this object. The text now has their changes, too. Review it again.');
    }
    const overwrite = button('Keep mine', () => {
      [base, text.value] = [newest, withVersion(text.value, version)];
      say('Review your changes again: they undo those of others.');
    });
    const discard = button('Discard mine', () => run(load));
    return say('Somebody else has changed the same lines meanwhile. ', overwrite, discard);
  }

  text.addEventListener('input', forget);
  main.append(
    el('div', { class: 'toolbar' }, canEdit && review, canEdit && save, button('Read again', () => run(load))),
    message, changed, text,
  );
  run(load);
}

function list(texts) {
  return texts.length > 0 ? [el('ul', {}, ...texts.map((text) => el('li', {}, text)))] : [];
}
