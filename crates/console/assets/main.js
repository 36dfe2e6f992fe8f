// Starts the console: logs the user in and shows the view that the URL selects.

import { apiPath, getJson, onUnauthorized, sendJson, withQuery } from './api.js';
import { showApis } from './apis.js';
import { el, refreshTimes } from './dom.js';
import { showEvents } from './events.js';
import { showList } from './list.js';
import { showNodes } from './nodes.js';
import { followReference, showObject } from './object.js';
import { showOverview } from './overview.js';
import { href, parseRoute } from './router.js';
import { currentCredentials, saveCredentials } from './session.js';
import { errorMessage, heading } from './ui.js';
import { clearSamples, sampleNodes } from './usage.js';
import { observeVisibility, watches } from './watch.js';
import { showWorkloads } from './workloads.js';

const TIME_REFRESH_INTERVAL = 10_000;
const MAX_NAMESPACES = 1000;
/** The watch limit over HTTP/1.1, where browsers open only six connections per server and other requests need some. */
const HTTP1_WATCH_LIMIT = 3;

/** The views, keyed by the first segment of their route. */
const VIEWS = {
  '': showOverview,
  nodes: showNodes,
  workloads: showWorkloads,
  events: showEvents,
  api: showApis,
  r: (main, route, signal) => (route.path.length > 4 ? showObject : showList)(main, route, signal),
  kind: (main, route) => followReference(route),
};

const ELEMENT_IDS = ['main', 'menu', 'namespace', 'namespaces', 'user', 'logout'];
const page = Object.fromEntries(ELEMENT_IDS.map((id) => [id, document.getElementById(id)]));

/** Controllers that abort the tasks of the current view and of the current session. */
let view = new AbortController();
let session = null;

async function showView() {
  if (!session) return;
  view.abort();
  view = new AbortController();
  const { signal } = view;
  const route = parseRoute(location.hash);
  updateMenu(route);
  const content = el('div', { class: 'view' });
  page.main.replaceChildren(content);
  try {
    const [name = ''] = route.path;
    await (Object.hasOwn(VIEWS, name) ? VIEWS[name] : showOverview)(content, route, signal);
  } catch (error) {
    if (!signal.aborted) content.replaceChildren(heading('This cannot be shown'), errorMessage(error));
  }
  if (!signal.aborted) content.querySelector('h1')?.focus({ preventScroll: true });
}

/** Marks the current view in the menu. Its links keep the chosen namespace. */
function updateMenu({ path, query }) {
  const ns = query.get('ns') ?? '';
  page.namespace.value = ns;
  for (const link of page.menu.querySelectorAll('a')) {
    const target = parseRoute(link.hash).path;
    link.href = href(target, { ns });
    const isPrefix = target.every((segment, index) => segment === path[index]);
    const isCurrent = isPrefix && (target.length > 0 || path.length === 0);
    if (isCurrent) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
}

/** Switches to another namespace. If a single object is shown, goes to the list of its resource. */
function chooseNamespace() {
  const { path, query } = parseRoute(location.hash);
  const parameters = { ...Object.fromEntries(query), ns: page.namespace.value.trim() };
  location.hash = href(path[0] === 'r' ? path.slice(0, 4) : path, parameters);
}

async function suggestNamespaces() {
  const path = withQuery(apiPath({ group: '', version: 'v1', plural: 'namespaces' }), { limit: MAX_NAMESPACES });
  // A user who may not list namespaces can still type a name.
  const { items } = await getJson(path).catch(() => ({ items: [] }));
  page.namespaces.replaceChildren(...items.map(({ metadata }) => el('option', { value: metadata.name })));
}

/** Shows the console if the server accepts the credentials. */
async function startSession() {
  const review = { apiVersion: 'authentication.k8s.io/v1', kind: 'SelfSubjectReview' };
  const { status } = await sendJson('POST', '/apis/authentication.k8s.io/v1/selfsubjectreviews', review);
  session = new AbortController();
  page.user.textContent = status.userInfo.username;
  page.logout.hidden = !currentCredentials();
  document.body.classList.add('inside');
  sampleNodes(session.signal);
  await showView();
}

/** Shows the login page. Credentials that were not rejected are kept, so that reloading the page is enough. */
async function endSession(problem, isRejected = true) {
  session?.abort();
  session = null;
  view.abort();
  if (isRejected) saveCredentials(null);
  clearSamples();
  document.body.classList.remove('inside');
  const { showLogin } = await import('./login.js');
  await showLogin(page.main, problem, startSession);
}

async function start() {
  observeVisibility();
  const [navigation] = performance.getEntriesByType('navigation');
  // `kubectl proxy` speaks HTTP/1.1 without TLS.
  const isHttp1 = location.protocol === 'http:' || navigation?.nextHopProtocol.startsWith('http/1');
  if (isHttp1) watches.limit = HTTP1_WATCH_LIMIT;
  addEventListener('hashchange', showView);
  page.namespace.addEventListener('change', chooseNamespace);
  page.namespace.addEventListener('focus', suggestNamespaces);
  page.logout.addEventListener('click', () => endSession(null));
  onUnauthorized(() => session && endSession(new Error('Your login has expired. Log in again.')));
  setInterval(() => document.hidden || refreshTimes(), TIME_REFRESH_INTERVAL);
  try {
    if (new URLSearchParams(location.search).has('state')) {
      const { finishLogin } = await import('./oidc.js');
      saveCredentials(await finishLogin());
    }
    await startSession();
  } catch (error) {
    const isRejected = error.code === 401;
    await endSession(isRejected ? null : error, isRejected);
  }
}

start();
