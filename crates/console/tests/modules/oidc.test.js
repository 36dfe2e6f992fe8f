import assert from 'node:assert/strict';
import { createHash, webcrypto } from 'node:crypto';
import test from 'node:test';
import { begin, challenge, finish } from '../../assets/oidc.js';
import { current, currentToken, save } from '../../assets/session.js';

const SETTINGS = { issuer: 'https://login.example/', clientId: 'console' };
const CONSOLE = 'https://kube.example:6443';

// Node.js 18 has no such global.
globalThis.crypto ??= webcrypto;

const idToken = (claims) => `e30.${Buffer.from(JSON.stringify(claims)).toString('base64url')}.signature`;

/** Replaces the browser and the login service. Tests set `tokens`, the answer of the token endpoint. */
function setUp(discovery = {}) {
  const stored = new Map();
  const browser = { stored, forms: [], tokens: {}, address: null };
  const document = {
    authorization_endpoint: 'https://login.example/authorize?tenant=a',
    token_endpoint: 'https://login.example/token',
    ...discovery,
  };
  const globals = {
    sessionStorage: {
      getItem: (key) => stored.get(key) ?? null,
      setItem: (key, value) => stored.set(key, value),
      removeItem: (key) => stored.delete(key),
    },
    location: { origin: CONSOLE, hash: '#/pods', search: '', assign: (address) => { browser.address = address; } },
    history: { replaceState: (_state, _title, address) => { browser.address = address; } },
    fetch: async (address, { body, credentials }) => {
      assert.equal(credentials, 'omit');
      if (address === 'https://login.example/.well-known/openid-configuration') {
        return new Response(JSON.stringify(document));
      }
      assert.equal(address, document.token_endpoint);
      browser.forms.push(Object.fromEntries(body));
      return new Response(JSON.stringify(browser.tokens), { status: browser.tokens.error ? 400 : 200 });
    },
  };
  for (const [name, value] of Object.entries(globals)) {
    Object.defineProperty(globalThis, name, { value, configurable: true });
  }
  return browser;
}

/** Begins a login, and returns with this query and the login's state. Returns the parameters of the login page. */
async function visitLoginPage(browser, query = 'code=abc') {
  await begin(SETTINGS);
  const sent = Object.fromEntries(browser.address.searchParams);
  location.search = `?${query}&state=${sent.state}`;
  return sent;
}

test('the challenge is that of RFC 7636', async () => {
  const verifier = 'dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk';
  assert.equal(await challenge(verifier), 'E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM');
});

test('a login exchanges its code for a token, once', async () => {
  const browser = setUp({ scopes_supported: ['email', 'groups'] });
  const sent = await visitLoginPage(browser);
  const { tenant, response_type: type, scope, code_challenge_method: method } = sent;
  assert.deepEqual([tenant, type, scope, method], ['a', 'code', 'openid email groups', 'S256']);
  const token = idToken({ nonce: sent.nonce, exp: 100, name: 'Zoë' });
  browser.tokens = { id_token: token, refresh_token: 'again' };
  assert.deepEqual(await finish(), { token, expires: 100_000, refreshToken: 'again', ...SETTINGS });
  const [{ code_verifier: verifier, ...form }] = browser.forms;
  const expected = { client_id: 'console', grant_type: 'authorization_code', code: 'abc' };
  assert.deepEqual(form, { ...expected, redirect_uri: `${CONSOLE}/console` });
  assert.equal(createHash('sha256').update(verifier).digest('base64url'), sent.code_challenge);
  assert.deepEqual([browser.address, browser.stored.size], ['/console#/pods', 0]);
  await assert.rejects(finish(), /not started here/);
});

test('answers to other logins are refused', async () => {
  const browser = setUp();
  location.search = '?code=abc';
  await assert.rejects(finish(), /not started here/);
  await visitLoginPage(browser);
  location.search = '?code=abc&state=other';
  await assert.rejects(finish(), /not started here/);
  assert.deepEqual(browser.forms, []);
  await visitLoginPage(browser);
  browser.tokens = { id_token: idToken({ nonce: 'other', exp: 100 }) };
  await assert.rejects(finish(), /another login/);
});

test('errors of the login service are named', async () => {
  const browser = setUp();
  await visitLoginPage(browser, 'error=access_denied');
  await assert.rejects(finish(), /refused: access_denied/);
  await visitLoginPage(browser);
  browser.tokens = { error: 'invalid_grant', error_description: 'the code has expired' };
  await assert.rejects(finish(), /no token: the code has expired/);
});

test('the login page must use HTTPS', async () => {
  const browser = setUp({ authorization_endpoint: 'http://login.example/authorize' });
  await assert.rejects(begin(SETTINGS), /does not use HTTPS/);
  assert.equal(browser.address, null);
});

test('an expired token is renewed once for all requests', async () => {
  const browser = setUp();
  const expired = { token: 'old', expires: 0, refreshToken: 'again', ...SETTINGS };
  const token = idToken({ exp: 2 ** 40 });
  save(expired);
  browser.tokens = { id_token: token };
  assert.deepEqual(await Promise.all([currentToken(), currentToken()]), [token, token]);
  assert.deepEqual(browser.forms, [{ client_id: 'console', grant_type: 'refresh_token', refresh_token: 'again' }]);
  assert.equal(current().refreshToken, 'again');

  save(expired);
  browser.tokens = { error: 'invalid_grant' };
  assert.deepEqual([await currentToken(), await currentToken()], ['old', 'old']);
  assert.equal(browser.forms.length, 2, 'a refused renewal is not repeated');
});
