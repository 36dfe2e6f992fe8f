// UI components that several views share.

import { el } from './dom.js';
import { href, objectPath } from './router.js';

/** Returns the heading of a view. It gets the focus, so that screen readers read it when the view changes. */
export function heading(text, ...more) {
  document.title = `${text} · Kybern`;
  return el('h1', { tabindex: '-1' }, text, ...more);
}

/** Returns an element that shows an error. If choosing a namespace may help, it says so. */
export function errorMessage({ code, message }) {
  const needsNamespace = code === 403 && message.includes('at the cluster scope');
  const remedy = needsNamespace && ' Choose a namespace at the top of this page.';
  return el('p', { class: 'error', role: 'alert' }, message, remedy);
}

/** Returns a link to an object of a resource. */
export function objectLink(resource, { metadata: { name, namespace } }) {
  return el('a', { href: href(objectPath(resource, namespace, name)) }, name);
}

/** Returns a text that is coloured according to its tone: `good`, `bad` or neither. */
export function statusText(text, tone) {
  return el('span', { class: tone && `tone ${tone}` }, text);
}

/** Returns the names and values of an object as a definition list. Missing values are omitted. */
export function definitionList(entries) {
  const rows = entries.filter(([, value]) => value !== undefined && value !== null && value !== '' && value !== false);
  return el('dl', {}, ...rows.map(([name, value]) => el('div', {}, el('dt', {}, name), el('dd', {}, value))));
}

/** Returns a small table of fixed content. Each row is a list of texts or elements. */
export function plainTable(label, titles, rows) {
  return el('div', { class: 'scroll' }, el('table', { 'aria-label': label },
    el('thead', {}, el('tr', {}, ...titles.map((title) => el('th', { scope: 'col' }, title)))),
    el('tbody', {}, ...rows.map((cells) => el('tr', {}, ...cells.map((cell) => el('td', {}, cell)))))));
}

export function button(text, onclick, attributes = {}) {
  return el('button', { type: 'button', onclick, ...attributes }, text);
}

/**
 * Shows a confirmation dialog. Resolves to true if the user chooses `action`, which is enabled only while `isValid()`
 * is true.
 */
export function confirmDialog({ title, action, isValid = () => true, isDangerous = false }, ...content) {
  return new Promise((resolve) => {
    const submit = el('button', { type: 'submit', class: isDangerous ? 'dangerous' : 'main' }, action);
    const check = () => { submit.disabled = !isValid(); };
    const finish = (event) => {
      event.preventDefault();
      dialog.close('yes');
    };
    const cancel = button('Cancel', () => dialog.close(''));
    const dialog = el('dialog', { 'aria-labelledby': 'dialog-title' },
      el('form', { onsubmit: finish, oninput: check },
        el('h2', { id: 'dialog-title' }, title), ...content, el('div', { class: 'actions' }, cancel, submit)));
    dialog.addEventListener('close', () => {
      dialog.remove();
      resolve(dialog.returnValue === 'yes');
    });
    check();
    document.body.append(dialog);
    dialog.showModal();
  });
}
