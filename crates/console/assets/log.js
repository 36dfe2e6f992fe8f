// Shows a container's log. Streaming pauses while the page is hidden, and resumes where it left off.

import { apiPath, send, withQuery } from './api.js';
import { containersOf } from './describe.js';
import { el } from './dom.js';
import { stripControlSequences } from './format.js';
import { button, errorMessage } from './ui.js';
import { readLines, retryDelay, sleep, visibility } from './watch.js';

const PODS = { group: '', version: 'v1', plural: 'pods' };
/** The number of lines to load at first. */
const INITIAL_LINES = 1000;
/** The maximum number of lines that are kept on the page. */
const MAX_LINES = 10_000;
/** Distance from the end in pixels within which new lines scroll into view. */
const AUTOSCROLL_DISTANCE = 30;

/** Splits a line into its timestamp and its text. */
export function splitLine(line) {
  const end = line.indexOf(' ');
  return end < 0 ? ['', line] : [line.slice(0, end), line.slice(end + 1)];
}

/** Returns a timestamp whose fraction has nine digits, so that timestamps can be compared as strings. */
function padTimestamp(time) {
  return time.replace(/(\.\d+)?(Z|[+-]\d\d:\d\d)$/, (_, fraction = '.', zone) => fraction.padEnd(10, '0') + zone);
}

/** Drops the lines up to the time `last`, which the server repeats when the log is resumed from that time. */
export function dropRepeatedLines(lines, last) {
  const first = lines.findIndex(([time]) => padTimestamp(time) > padTimestamp(last));
  return first < 0 ? [] : lines.slice(first);
}

export function showLog({ main, object, signal }) {
  const { name, namespace } = object.metadata;
  const containers = containersOf(object);
  const failing = containers.find(({ status }) => status.state?.waiting?.reason === 'CrashLoopBackOff');
  const first = failing ?? containers.find(({ isInit }) => !isInit) ?? containers[0];
  const container = el('select', { 'aria-label': 'Container' }, ...containers.map(({ container: { name: option } }) => (
    el('option', { selected: option === first.container.name }, option)
  )));
  // A container that keeps crashing has usually logged the reason before it exited.
  const previous = el('input', { type: 'checkbox', checked: Boolean(failing) });
  const times = el('input', { type: 'checkbox' });
  const state = el('p', { role: 'status' });
  const lines = new LogLines();
  let current = new AbortController();
  signal.addEventListener('abort', () => current.abort(), { once: true });

  const restart = () => {
    current.abort();
    current = new AbortController();
    lines.clear();
    const query = { container: container.value, previous: previous.checked && 'true' };
    readLog(apiPath(PODS, namespace, name, 'log'), query, lines, state, current.signal);
  };
  container.addEventListener('change', restart);
  previous.addEventListener('change', restart);
  times.addEventListener('change', () => lines.node.classList.toggle('times', times.checked));
  main.append(
    el('div', { class: 'toolbar' }, container,
      el('label', {}, previous, ' Before the last restart'),
      el('label', {}, times, ' Times'),
      button('Read again', restart)),
    lines.node, state,
  );
  restart();
}

/** Reads a log, and follows it unless it is the log of the previous container instance. */
async function readLog(path, query, lines, state, signal) {
  let last = '';
  let failures = 0;
  while (!signal.aborted) {
    await visibility.waitUntilVisible(signal);
    const visibleSignal = visibility.whileVisible(signal);
    const since = last ? { sinceTime: last } : { tailLines: INITIAL_LINES };
    const follow = !query.previous && 'true';
    let resumeTime = last;
    state.replaceChildren(follow ? 'Following the log.' : '');
    try {
      const url = withQuery(path, { ...query, ...since, follow, timestamps: 'true' });
      for await (const batch of readLines(await send(url, { accept: '*/*', signal: visibleSignal }))) {
        const parts = batch.map(splitLine);
        const newLines = resumeTime ? dropRepeatedLines(parts, resumeTime) : parts;
        if (newLines.length === 0) continue;
        [resumeTime, failures, last] = ['', 0, newLines.at(-1)[0]];
        lines.append(newLines);
      }
      state.replaceChildren('The log ends here.');
      return;
    } catch (error) {
      if (signal.aborted) return;
      if (visibleSignal.aborted) continue;
      state.replaceChildren(errorMessage(error));
      if (error.code > 0) return;
    }
    failures += 1;
    await sleep(retryDelay(failures), visibleSignal);
  }
}

/** The lines on the page. */
class LogLines {
  #batches = [];
  #count = 0;

  constructor() {
    this.node = el('div', { class: 'log', tabindex: '0', role: 'log', 'aria-live': 'off', 'aria-label': 'Log' });
  }

  clear() {
    this.#batches = [];
    this.#count = 0;
    this.node.replaceChildren();
  }

  append(lines) {
    const { scrollHeight, scrollTop, clientHeight } = this.node;
    const isAtEnd = scrollHeight - scrollTop - clientHeight < AUTOSCROLL_DISTANCE;
    const batch = el('div', {}, ...lines.map(([time, text]) => (
      el('p', {}, el('time', {}, time), `${stripControlSequences(text)}\n`)
    )));
    this.node.append(batch);
    this.#batches.push([batch, lines.length]);
    this.#count += lines.length;
    while (this.#count > MAX_LINES && this.#batches.length > 1) {
      const [oldest, length] = this.#batches.shift();
      oldest.remove();
      this.#count -= length;
    }
    if (isAtEnd) this.node.scrollTop = this.node.scrollHeight;
  }
}
