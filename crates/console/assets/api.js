// Requests to the Kubernetes API, with the user's credentials.

import { currentToken } from './session.js';

/** The name under which the API server records the fields that this page changes. */
export const FIELD_MANAGER = 'kybern-console';

/** A rejected or failed request. The code is 0 if the server was not reached. */
export class ApiError extends Error {
  constructor(code, message, reason = '') {
    super(message || `The server answered with the status ${code}.`);
    this.code = code;
    this.reason = reason;
  }
}

const observers = new Set();

/** Calls `observer` whenever the server does not accept the credentials. */
export function onUnauthorized(observer) {
  observers.add(observer);
}

/** Sends a request. Throws an ApiError unless it succeeds. */
export async function send(path, options = {}) {
  const { method = 'GET', accept = 'application/json', type = 'application/json', body, signal } = options;
  const headers = { Accept: accept };
  const token = await currentToken();
  if (token) headers.Authorization = `Bearer ${token}`;
  if (body !== undefined) headers['Content-Type'] = type;
  // Responses are not cached on disk, unless the caller allows it because they contain no secrets.
  const request = { method, headers, body, signal, cache: options.cache ?? 'no-store' };
  const response = await fetch(path, request).catch((error) => {
    throw signal?.aborted ? error : new ApiError(0, 'The server cannot be reached.');
  });
  if (response.ok) return response;
  const text = await response.text().catch(() => '');
  const error = toError(response.status, text);
  if (error.code === 401) observers.forEach((observer) => observer(error));
  throw error;
}

/** Returns the error for a response, whose body is usually a Status. */
export function toError(code, text) {
  try {
    const status = JSON.parse(text);
    if (status.kind === 'Status') return new ApiError(code, status.message, status.reason);
  } catch {
    // The body is not JSON. It may have come from a proxy.
  }
  return new ApiError(code, text.trim().slice(0, 500));
}

/** Sends a GET request and returns the parsed JSON. */
export async function getJson(path, options) {
  return (await send(path, options)).json();
}

/** Sends an object with a method other than GET, and returns the response. */
export async function sendJson(method, path, object, type) {
  return getJson(path, { method, type, body: JSON.stringify(object) });
}

/** Returns the path of a resource, or of an object or its subresource. */
export function apiPath({ group, version, plural }, namespace = '', name = '', subresource = '') {
  const root = group ? ['apis', group, version] : ['api', version];
  const namespaceSegments = namespace ? ['namespaces', namespace] : [];
  const segments = [...root, ...namespaceSegments, plural, name, subresource].filter(Boolean);
  // Browsers would resolve these to another path.
  if (segments.some((segment) => segment === '.' || segment === '..')) throw new Error('This is not a valid name.');
  return `/${segments.map(encodeURIComponent).join('/')}`;
}

/** Appends parameters to a path. Empty parameters are omitted. */
export function withQuery(path, parameters) {
  const text = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return text ? `${path}?${text}` : path;
}

/** Returns the texts of a response's `Warning` headers. */
export function warnings(response) {
  const header = response.headers.get('warning') ?? '';
  return [...header.matchAll(/\d{3} \S+ "((?:[^"\\]|\\.)*)"/g)].map(([, text]) => text.replace(/\\(.)/g, '$1'));
}
