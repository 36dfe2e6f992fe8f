// A line chart of the last hour.

import { el, svg } from './dom.js';
import { formatBytes, formatCores, formatDuration } from './format.js';
import { RETENTION_PERIOD, SAMPLE_INTERVAL } from './usage.js';

const WIDTH = 600;
const HEIGHT = 80;
/** A longer gap between two samples breaks the line, because the page was hidden during that time. */
const MAX_GAP = 3 * SAMPLE_INTERVAL;

/** Returns the `d` attribute of an SVG path through `[time, value]` pairs. The x-axis covers the hour up to `now`. */
export function linePath(points, yMax, now) {
  let previous = -Infinity;
  return points.map(([time, value]) => {
    const x = (1 - (now - time) / RETENTION_PERIOD) * WIDTH;
    const y = HEIGHT - (Math.min(value, yMax) / yMax) * HEIGHT;
    const command = time - previous > MAX_GAP ? 'M' : 'L';
    previous = time;
    return `${command}${x.toFixed(1)} ${y.toFixed(1)}`;
  }).join('');
}

/** Returns CPU and memory charts, or none if there are no samples. Limits are in cores and bytes; 0 means none. */
export function usageCharts(samples, cpuLimit, memoryLimit) {
  if (samples.length === 0) return [];
  const cpuPoints = samples.map(([time, cores]) => [time, cores]);
  const memoryPoints = samples.map(([time, , bytes]) => [time, bytes]);
  return [
    chart({ title: 'CPU', points: cpuPoints, limit: cpuLimit, format: formatCores }),
    chart({ title: 'Memory', points: memoryPoints, limit: memoryLimit, format: formatBytes }),
  ];
}

/**
 * Returns a figure with the title, the current value and the line. `limit` is the top of the y-axis, if it is known;
 * `format(value)` returns the text of a value.
 */
export function chart({ title, points, limit, format }, now = Date.now()) {
  const values = points.map(([, value]) => value);
  const peak = Math.max(0, ...values);
  const yMax = limit || peak * 1.2 || 1;
  const current = values.length > 0 ? format(values.at(-1)) : 'not known yet';
  const text = limit ? `${current} of ${format(limit)}` : current;
  const label = `${title}: ${text}. Highest: ${format(peak)}.`;
  const peakText = points.length > 1
    && `at most ${format(peak)} in the last ${formatDuration((now - points[0][0]) / 1000)}`;
  return el('figure', { class: 'chart' },
    el('figcaption', {}, el('strong', {}, title), ` ${text} `, el('small', {}, peakText)),
    svg('svg', { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': label },
      svg('path', { d: linePath(points, yMax, now), 'vector-effect': 'non-scaling-stroke' })),
    el('div', { class: 'axis', 'aria-hidden': 'true' }, el('span', {}, 'an hour ago'), el('span', {}, 'now')));
}
