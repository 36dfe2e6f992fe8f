// The problems on the overview. The server finds them with the checks of `kybern doctor`. The page adds what it sees in
// its own watches, which is more recent, and is all there is if the server makes no report.

import { apiPath, getJson } from './api.js';
import { diagnosePod, lastLogLines } from './diagnosis.js';
import { el } from './dom.js';
import { icon } from './icons.js';
import { PODS } from './resources.js';
import { href, referencePath } from './router.js';

/** @import { KubeObject } from './resources.js' */

/**
 * @typedef {object} Problem
 * @property {string} severity `error` or `warning`.
 * @property {string} text
 * @property {string} [link]
 * @property {string} [remedy] Backticks mark commands.
 * @property {string[]} [subjects] The objects that it is about, as `KIND/NAMESPACE/NAME`.
 */

/** The number of problems for which the pod and its log are read. */
const MAX_EXPLAINED = 8;
/** The number of problems that are shown before the rest is expanded, and the number that are shown at all. */
const FIRST_PROBLEMS = 5;
const MAX_PROBLEMS = 100;
/** Milliseconds after which an explanation is read again. */
const EXPLANATION_PERIOD = 15_000;

/** @param {string} text */
function sentence(text) {
  return text && `${text[0].toUpperCase()}${text.slice(1)}${/[.`]$/.test(text) ? '' : '.'}`;
}

/**
 * Merges the problems in the server's report with those that the page has found, so that each appears once.
 * @param {KubeObject[]} reported
 * @param {Problem[]} found
 * @param {(key: string) => boolean} isGone Returns true if the pod `NAMESPACE/NAME` no longer exists.
 * @returns {Problem[]}
 */
export function mergeProblems(reported, found, isGone) {
  const current = reported.filter(({ object }) => object?.kind !== 'Pod'
    || !isGone(`${object.namespace}/${object.name}`));
  const fromServer = current.map(({ subject, cause, remedy, object }) => {
    const subjects = object ? [`${object.kind}/${object.namespace}/${object.name}`] : [];
    const same = found.find((problem) => problem.subjects?.includes(subjects[0]));
    return {
      severity: same?.severity ?? 'error',
      text: sentence(`${subject} ${cause}`),
      remedy: sentence(remedy),
      link: object ? href(referencePath(object)) : undefined,
      subjects,
    };
  });
  const covered = new Set(fromServer.flatMap(({ subjects }) => subjects));
  return [...fromServer, ...found.filter(({ subjects = [] }) => !subjects.some((subject) => covered.has(subject)))];
}

/** Shows problems. Those of pods get the end of their log. */
export class ProblemList {
  /** @type {Map<string, { time: number, cause?: string, remedy?: string, log?: string }>} */
  #explanations = new Map();
  #onchange;
  #signal;

  /**
   * @param {() => void} onchange Called when an explanation has arrived.
   * @param {AbortSignal} signal
   */
  constructor(onchange, signal) {
    this.#onchange = onchange;
    this.#signal = signal;
  }

  /**
   * @param {Problem[]} problems
   * @param {number} total The number of problems, including those that the server has left out.
   * @returns {HTMLElement[]}
   */
  elements(problems, total) {
    const items = problems.slice(0, MAX_PROBLEMS).map((problem, index) => this.#item(problem, index < MAX_EXPLAINED));
    const list = (/** @type {HTMLElement[]} */ part) => el('ul', { class: 'problems' }, part);
    const omitted = total > items.length && el('p', { class: 'empty' }, `And ${total - items.length} more.`);
    return [
      items.length > 0 && list(items.slice(0, FIRST_PROBLEMS)),
      items.length > FIRST_PROBLEMS
        && el('details', {}, el('summary', {}, 'More problems'), list(items.slice(FIRST_PROBLEMS)), omitted),
    ].filter(Boolean);
  }

  /**
   * @param {Problem} problem
   * @param {boolean} isExplained
   */
  #item({ severity, text, link, remedy, subjects = [] }, isExplained) {
    const explanation = isExplained && subjects[0]?.startsWith('Pod/') ? this.#explain(subjects[0]) : undefined;
    const advice = remedy || [explanation?.cause, explanation?.remedy].filter(Boolean).join(' ');
    const tone = severity === 'error' ? 'bad' : 'warning';
    return el('li', { class: tone }, icon(tone),
      el('div', {},
        el(link ? 'a' : 'strong', { href: link }, text),
        explanation?.log && el('samp', {}, explanation.log),
        advice && el('p', {}, advice.split('`').map((part, index) => (index % 2 ? el('code', {}, part) : part)))),
      link && icon('right'));
  }

  /** @param {string} subject */
  #explain(subject) {
    const known = this.#explanations.get(subject);
    if (known && Date.now() - known.time < EXPLANATION_PERIOD) return known;
    this.#explanations.set(subject, { ...known, time: Date.now() });
    const [, namespace, name] = subject.split('/');
    getJson(apiPath(PODS, namespace, name), { signal: this.#signal }).then(async (pod) => {
      const diagnosis = diagnosePod(pod);
      if (!diagnosis) return;
      const log = await lastLogLines(pod, diagnosis, 1, this.#signal) || diagnosis.detail || known?.log;
      this.#explanations.set(subject, { time: Date.now(), cause: diagnosis.cause, remedy: diagnosis.remedy, log });
      this.#onchange();
    }).catch(() => {});
    return known;
  }
}
