// The login page, which also explains how to get a token.

import { getJson } from './api.js';
import { el } from './dom.js';
import { saveCredentials } from './session.js';
import { button, errorMessage, heading } from './ui.js';

const TOKEN_COMMAND = 'kubectl create token ACCOUNT --duration=8h';
const ACCOUNT_COMMANDS = [
  'kubectl create serviceaccount ACCOUNT',
  'kubectl create clusterrolebinding ACCOUNT --clusterrole=view --serviceaccount=default:ACCOUNT',
].join('\n');

/**
 * Shows the login page. `problem` is an error to display, or null. `startSession()` shows the console if the server
 * accepts the credentials.
 */
export async function showLogin(main, problem, startSession) {
  const message = el('div', {}, problem && errorMessage(problem));
  const fail = (error) => message.replaceChildren(errorMessage(error));
  const token = el('input', { type: 'password', id: 'token', required: true, autocomplete: 'off' });
  const submit = (event) => {
    event.preventDefault();
    saveCredentials({ token: token.value.trim() });
    startSession().catch((error) => {
      saveCredentials(null);
      fail(error.code === 401 ? new Error('The cluster does not accept this token. It may have expired.') : error);
    });
  };
  const oidcLogin = el('div');
  main.replaceChildren(el('div', { class: 'login' },
    heading('Log in'), message, oidcLogin,
    el('form', { onsubmit: submit },
      el('label', { for: 'token' }, 'Token'), token, el('button', { type: 'submit', class: 'main' }, 'Log in')),
    el('p', {}, 'This command prints the token of a service account:'), el('pre', {}, TOKEN_COMMAND),
    el('details', {}, el('summary', {}, 'I have no service account'),
      el('p', {}, 'An administrator creates one. With "cluster-admin" in place of "view" it may do everything:'),
      el('pre', {}, ACCOUNT_COMMANDS)),
    el('details', {}, el('summary', {}, 'I have a kubeconfig'),
      el('p', {}, 'Run "kubectl proxy" and open http://127.0.0.1:8001/console. It needs no token.')),
  ));
  token.focus();
  // If the settings cannot be loaded, only token login is offered.
  const { oidc } = await getJson('/console/settings.json').catch(() => ({}));
  if (!oidc) return;
  const logIn = () => import('./oidc.js').then(({ beginLogin }) => beginLogin(oidc)).catch(fail);
  oidcLogin.append(button(`Log in with ${new URL(oidc.issuer).host}`, logIn, { class: 'main' }));
}
