// CPU and memory over the last hour. The servers keep no history, because that would cost resources even when nobody
// uses the console. Instead, this page samples the metrics API for as long as it is open.

import { getJson } from './api.js';
import { parseQuantity } from './format.js';
import { sleep, visibility } from './watch.js';

/** Milliseconds between two samples. */
export const SAMPLE_INTERVAL = 15_000;
/** Milliseconds for which samples are kept. */
export const RETENTION_PERIOD = 3_600_000;
/** The series name for the sum of all nodes. */
export const ALL_NODES = '';

const METRICS = '/apis/metrics.k8s.io/v1beta1';
const STORAGE_KEY = 'kybern-usage';
const MAX_STORED_LENGTH = 1_000_000;

/** CPU and memory usage by node or pod name. Each sample is `[time, cores, bytes]`. */
export class Samples {
  #series = new Map();

  add(name, cores, bytes, time = Date.now()) {
    const recent = this.of(name).filter(([sampleTime]) => sampleTime > time - RETENTION_PERIOD);
    this.#series.set(name, [...recent, [time, cores, bytes]]);
  }

  /** Returns the samples for a name, oldest first. */
  of(name) {
    return this.#series.get(name) ?? [];
  }

  /** Returns the last sample for a name, if it is recent. */
  latest(name, now = Date.now()) {
    const last = this.of(name).at(-1);
    return last && now - last[0] < 4 * SAMPLE_INTERVAL ? last : null;
  }

  clear() {
    this.#series.clear();
  }

  toJSON() {
    return [...this.#series];
  }

  /** Adds the samples that `toJSON` has returned, unless they are too old. */
  restore(series, now = Date.now()) {
    for (const [name, samples] of series) {
      const recent = samples.filter(([time]) => time > now - RETENTION_PERIOD);
      recent.forEach(([time, cores, bytes]) => this.add(name, cores, bytes, time));
    }
  }
}

export const nodeSamples = new Samples();
export const podSamples = new Samples();
const observers = new Set();

/** Calls `observer` after each sample of the nodes, until `signal` is aborted. */
export function onNodeSample(observer, signal) {
  observers.add(observer);
  signal.addEventListener('abort', () => observers.delete(observer), { once: true });
}

/** Discards all samples, because the next user may not be allowed to see them. */
export function clearSamples() {
  nodeSamples.clear();
  podSamples.clear();
  sessionStorage.removeItem(STORAGE_KEY);
}

/** Samples the nodes for as long as the page is open. */
export async function sampleNodes(signal) {
  try {
    nodeSamples.restore(JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? '[]'));
  } catch {
    sessionStorage.removeItem(STORAGE_KEY);
  }
  await poll(`${METRICS}/nodes`, ({ items }) => {
    recordNodes(nodeSamples, items);
    observers.forEach((observer) => observer());
    // Store the samples so that they survive a page reload, which phones trigger on their own.
    const text = JSON.stringify(nodeSamples);
    if (text.length < MAX_STORED_LENGTH) sessionStorage.setItem(STORAGE_KEY, text);
  }, signal);
}

/** Adds a sample for each node and for their sum. */
export function recordNodes(samples, items, time = Date.now()) {
  let [totalCores, totalBytes] = [0, 0];
  for (const { metadata, usage } of items) {
    const [cores, bytes] = [parseQuantity(usage.cpu), parseQuantity(usage.memory)];
    samples.add(metadata.name, cores, bytes, time);
    totalCores += cores;
    totalBytes += bytes;
  }
  samples.add(ALL_NODES, totalCores, totalBytes, time);
}

/** Samples a pod, and calls `observer` after each sample, until `signal` is aborted. */
export function samplePod(namespace, name, observer, signal) {
  const path = `${METRICS}/namespaces/${encodeURIComponent(namespace)}/pods/${encodeURIComponent(name)}`;
  return poll(path, ({ containers }) => {
    const sum = (resource) => containers.reduce((total, { usage }) => total + parseQuantity(usage[resource]), 0);
    podSamples.add(`${namespace}/${name}`, sum('cpu'), sum('memory'));
    observer();
  }, signal);
}

async function poll(path, record, signal) {
  while (!signal.aborted) {
    await visibility.waitUntilVisible(signal);
    const visibleSignal = visibility.whileVisible(signal);
    try {
      record(await getJson(path, { signal: visibleSignal }));
    } catch (error) {
      // Keep trying if a new pod has no usage yet, but give up if the user lacks permission.
      if ([401, 403].includes(error.code)) return;
    }
    await sleep(SAMPLE_INTERVAL, visibleSignal);
  }
}
