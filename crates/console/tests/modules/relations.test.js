import assert from 'node:assert/strict';
import test from 'node:test';
import { diagnosePod } from '../../assets/diagnosis.js';
import { evictionLoss, isEvictable } from '../../assets/drain.js';
import { mergeProblems } from '../../assets/problems.js';
import { relatedTo } from '../../assets/relations.js';

const API_VERSIONS = { Deployment: 'apps/v1', ReplicaSet: 'apps/v1', HTTPRoute: 'gateway.networking.k8s.io/v1' };
const object = (kind, name, spec, metadata) => (
  { apiVersion: API_VERSIONS[kind] ?? 'v1', kind, metadata: { name, namespace: 'shop', ...metadata }, spec }
);
const ownedBy = (kind, name) => ({ ownerReferences: [{ kind, name, controller: true }], labels: { app: 'web' } });
const podSpec = {
  containers: [{ name: 'web', envFrom: [{ secretRef: { name: 'keys' } }] }],
  volumes: [{ name: 'data', persistentVolumeClaim: { claimName: 'data' } }],
};
const template = { metadata: { labels: { app: 'web' } }, spec: podSpec };
const shop = [
  object('HTTPRoute', 'web', { parentRefs: [{ name: 'public' }], rules: [{ backendRefs: [{ name: 'web' }] }] }),
  object('Service', 'web', { selector: { app: 'web' } }),
  object('Service', 'manual', {}),
  object('Deployment', 'web', { template }),
  object('ReplicaSet', 'web-1', { replicas: 0, template }, ownedBy('Deployment', 'web')),
  object('ReplicaSet', 'web-2', { replicas: 1, template }, ownedBy('Deployment', 'web')),
  object('Pod', 'web-2-a', podSpec, ownedBy('ReplicaSet', 'web-2')),
  object('PersistentVolumeClaim', 'data', { volumeName: 'pv' }),
];
const names = (focus, others) => relatedTo(focus, others).map(({ kind, name }) => `${kind} ${name}`).sort();

test('a workload is connected from its Gateway to its volume', () => {
  assert.deepEqual(names(shop[3], shop), [
    'Deployment web', 'Gateway public', 'HTTPRoute web', 'PersistentVolume pv', 'PersistentVolumeClaim data',
    'Pod web-2-a', 'ReplicaSet web-2', 'Secret keys', 'Service web',
  ]);
  assert.deepEqual(names(shop[2], shop), ['Service manual']);
  assert.deepEqual(names(shop[3], []), ['Deployment web', 'PersistentVolumeClaim data', 'Secret keys']);
});

test('objects that own each other do not cause a loop', () => {
  const [a, b] = [object('ConfigMap', 'a', {}, ownedBy('ConfigMap', 'b')),
    object('ConfigMap', 'b', {}, ownedBy('ConfigMap', 'a'))];
  assert.deepEqual(names(a, [b]), ['ConfigMap a', 'ConfigMap b']);
});

test('a pod is diagnosed from the states of its containers', () => {
  const cause = (status) => (
    diagnosePod({ ...shop[6], status: { containerStatuses: [{ name: 'web', ...status }] } })?.cause
  );
  const lastState = { terminated: { exitCode: 137, reason: 'OOMKilled' } };
  assert.equal(cause({ state: { running: {} }, ready: true, lastState }), undefined);
  assert.equal(cause({ state: { waiting: { reason: 'ContainerCreating' } } }), undefined);
  assert.equal(cause({ state: { terminated: { exitCode: 0 } } }), undefined);
  assert.equal(cause({ state: { waiting: { reason: 'CrashLoopBackOff' } }, lastState, restartCount: 2 }),
    'Container web ran out of memory (2 restarts so far).');
  assert.match(cause({ state: { waiting: { reason: 'ErrImagePull' } } }), /cannot get the image/);
});

test('a problem that both the server and the page find appears once, and ends with its pod', () => {
  const reported = [{ subject: 'pod shop/a', cause: 'crashes', remedy: 'x',
    object: { kind: 'Pod', namespace: 'shop', name: 'a' } }];
  const found = [{ text: 'Same.', subjects: ['Pod/shop/b', 'Pod/shop/a'] },
    { text: 'Other.', subjects: ['Job/shop/a'] }];
  assert.deepEqual(mergeProblems(reported, found, () => false)
    .map(({ text }) => text), ['Pod shop/a crashes.', 'Other.']);
  assert.deepEqual(mergeProblems(reported, [], () => true), []);
});

test('a drain skips DaemonSets, and warns of what would be lost', () => {
  assert.equal(isEvictable(object('Pod', 'a', {}, ownedBy('DaemonSet', 'a'))), false);
  assert.equal(evictionLoss(shop[6]), '');
  assert.match(evictionLoss(object('Pod', 'a', {})), /no controller/);
  assert.match(evictionLoss(object('Pod', 'a', { volumes: [{ emptyDir: {} }] }, ownedBy('Job', 'a'))), /emptyDir/);
});
