import assert from 'node:assert/strict';
import test from 'node:test';
import { linePath } from '../../assets/chart.js';
import { toNumber } from '../../assets/list.js';
import { matcher, sortItems, visibleRange } from '../../assets/table.js';
import { ALL_NODES, RETENTION_PERIOD, Samples, recordNodes } from '../../assets/usage.js';

test('only the visible rows and a margin are rendered', () => {
  assert.deepEqual(visibleRange(0, 360, 36, 10_000), [0, 20]);
  assert.deepEqual(visibleRange(3600, 360, 36, 10_000), [90, 120]);
  assert.deepEqual(visibleRange(360_000, 360, 36, 10_000), [9990, 10_000]);
  assert.deepEqual(visibleRange(3600, 360, 36, 5), [5, 5]);
  assert.deepEqual(visibleRange(0, 0, 36, 0), [0, 0]);
});

test('numbers are sorted before strings, and equal items keep their order', () => {
  const items = [['b', 'x'], [10, 1], ['a', 2], [9, 3], [10, 4]];
  const names = (isDescending) => sortItems(items, ([value]) => value, isDescending).map(([, name]) => name);
  assert.deepEqual(names(false), [3, 1, 4, 2, 'x']);
  assert.deepEqual(names(true), ['x', 2, 1, 4, 3]);
  assert.deepEqual(['5 (2m ago)', '12', 'none', '1/2'].map(toNumber), [5, 12, 'none', '1/2']);
});

test('a filter finds all words in any order', () => {
  assert.equal(matcher('Web crash')('crashloopbackoff web-1'), true);
  assert.equal(matcher('web crash')('running web-1'), false);
  assert.equal(matcher('  ')('anything'), true);
});

test('usage is kept for an hour', () => {
  const samples = new Samples();
  const items = [
    { metadata: { name: 'n1' }, usage: { cpu: '500m', memory: '1Ki' } },
    { metadata: { name: 'n2' }, usage: { cpu: '1', memory: '2Ki' } },
  ];
  recordNodes(samples, items, 1000);
  recordNodes(samples, items, RETENTION_PERIOD);
  assert.deepEqual(samples.of(ALL_NODES), [[1000, 1.5, 3072], [RETENTION_PERIOD, 1.5, 3072]]);
  recordNodes(samples, items, RETENTION_PERIOD + 1000);
  assert.deepEqual(samples.of('n1').map(([time]) => time), [RETENTION_PERIOD, RETENTION_PERIOD + 1000]);
  assert.equal(samples.latest('n1', RETENTION_PERIOD + 1000)[1], 0.5);
  assert.equal(samples.latest('n1', 2 * RETENTION_PERIOD), null);
  const restored = new Samples();
  restored.restore(JSON.parse(JSON.stringify(samples)), RETENTION_PERIOD + 1000);
  assert.deepEqual(restored.of('n2'), samples.of('n2'));
});

test('a chart line has gaps where samples are missing', () => {
  const points = [[0, 0], [15_000, 5], [RETENTION_PERIOD / 2, 20], [RETENTION_PERIOD, 10]];
  assert.equal(linePath(points, 10, RETENTION_PERIOD), 'M0.0 80.0L2.5 40.0M300.0 0.0M600.0 0.0');
});
