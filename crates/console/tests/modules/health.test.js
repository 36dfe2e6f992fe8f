import assert from 'node:assert/strict';
import test from 'node:test';
import { findProblems, problemStatus, serverProblems, summarize, workloadState } from '../../assets/health.js';

const NOW = Date.parse('2026-01-02T03:04:05Z');
const minutesAgo = (minutes) => new Date(NOW - minutes * 60_000).toISOString();
const node = (name, conditions) => ({
  metadata: { name }, status: { conditions: Object.entries(conditions).map(([type, status]) => ({ type, status })) },
});
const pod = (name, ready, status, { minutes = 10, owner, hash } = {}) => ({
  metadata: {
    name,
    namespace: 'shop',
    creationTimestamp: minutesAgo(minutes),
    labels: hash ? { 'pod-template-hash': hash } : {},
    ownerReferences: owner ? [{ kind: 'ReplicaSet', name: owner, controller: true }] : [],
  },
  cells: [name, ready, status, 0],
});

test('a pod counts as a problem depending on its status and age', () => {
  const cases = [
    ['2/2', 'Running', 10, null],
    ['1/2', 'Running', 10, 'Running'],
    ['1/2', 'Running', 0, null],
    ['0/1', 'Completed', 10, null],
    ['0/1', 'Pending', 0, null],
    ['0/1', 'Pending', 10, 'Pending'],
    ['0/1', 'CrashLoopBackOff', 0, 'CrashLoopBackOff'],
    ['0/1', 'Init:CrashLoopBackOff', 0, 'CrashLoopBackOff'],
    ['0/1', 'Init:0/1', 0, null],
    ['0/1', 'Init:0/1', 10, 'PodInitializing'],
    ['1/1', 'Terminating', 10, null],
  ];
  for (const [ready, status, minutes, expected] of cases) {
    assert.equal(problemStatus(pod('x', ready, status, { minutes }), NOW), expected, `${ready} ${status} ${minutes}`);
  }
  const terminating = pod('x', '1/1', 'Terminating');
  terminating.metadata.deletionTimestamp = minutesAgo(5);
  assert.equal(problemStatus(terminating, NOW), 'Terminating');
});

test('problems are described in sentences, most severe first', () => {
  const nodes = [node('n1', { Ready: 'True', DiskPressure: 'True' }), node('n2', { Ready: 'Unknown' })];
  const owned = { owner: 'web-5d9f', hash: '5d9f' };
  const pods = [
    pod('db-0', '0/1', 'Pending'),
    pod('web-5d9f-a', '0/1', 'CrashLoopBackOff', owned),
    pod('web-5d9f-b', '0/1', 'CrashLoopBackOff', owned),
    pod('web-5d9f-c', '1/1', 'Running', owned),
    pod('odd', '0/1', 'Sleeping'),
  ];
  const failed = { type: 'Failed', status: 'True', message: 'Job has reached the specified backoff limit' };
  const jobs = [{ metadata: { name: 'backup', namespace: 'shop' }, status: { conditions: [failed] } }];
  const found = findProblems({ nodes, pods, jobs }, NOW);
  assert.deepEqual(found.map(({ text }) => text), [
    'Node n1 is short of disk space.',
    'Node n2 does not answer.',
    '2 pods of web in shop keep crashing.',
    'Job backup in shop has failed: Job has reached the specified backoff limit.',
    'Pod db-0 in shop waits for a node or a volume.',
    'Pod odd in shop has the status Sleeping.',
  ]);
  assert.equal(found[2].link, '#/r/core/v1/pods/shop/web-5d9f-a');
  assert.deepEqual(found[2].subjects, ['Pod/shop/web-5d9f-a', 'Pod/shop/web-5d9f-b']);
  assert.equal(found[4].link, '#/r/core/v1/pods/shop/db-0');
  assert.deepEqual(summarize({ nodes, pods }, found), [
    '1 of 2 nodes is ready.', 'There are 5 pods.', '6 problems need your attention.',
  ]);
  assert.deepEqual(summarize({ nodes: [nodes[0]] }, []), [
    'The only node is ready.', 'There are no pods.', 'Nothing needs your attention.',
  ]);
});

test('failed health checks are named', () => {
  const report = '[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed\n';
  assert.deepEqual(serverProblems(report).map(({ text }) => text), ["The server's health check etcd fails."]);
  assert.equal(serverProblems('The server cannot be reached.')[0].text, 'The server cannot be reached.');
});

test('the state of a workload shows how many pods are ready', () => {
  const state = (kind, spec, status) => workloadState(kind, { spec, status }).text;
  assert.equal(state('Deployment', { replicas: 3 }, { readyReplicas: 1 }), '1 of 3 ready');
  assert.equal(state('Deployment', { replicas: 0 }, {}), 'no pods wanted');
  assert.equal(state('DaemonSet', {}, { desiredNumberScheduled: 2, numberReady: 2 }), '2 of 2 ready');
  assert.equal(state('Job', { completions: 5 }, { succeeded: 2 }), '2 of 5 complete');
  assert.equal(state('CronJob', { schedule: '0 * * * *', suspend: true }, {}), 'suspended');
});
