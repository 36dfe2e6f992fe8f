controller: pv-protection-controller
objects:
  - {kind: PersistentVolume, metadata: {name: v, uid: v, resourceVersion: "10", deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [kubernetes.io/pv-protection]}, spec: {}, status: {phase: Released}}
cases:
  - name: an unbound volume loses its finalizer
    key: v
    want:
      - patch: persistentvolumes v
        with: {metadata: {finalizers: [], resourceVersion: "10"}}
  - name: a bound volume keeps its finalizer
    key: v
    with: {PersistentVolume v: {status: {phase: Bound}}}
    want: []
  - name: a volume that is not deleted keeps its finalizer
    key: v
    with: {PersistentVolume v: {metadata: {deletionTimestamp: null}}}
    want: []
  - name: a missing finalizer is added
    key: v
    with: {PersistentVolume v: {metadata: {deletionTimestamp: null, finalizers: null}}}
    want: [{patch: persistentvolumes v, with: {metadata: {finalizers: [kubernetes.io/pv-protection]}}}]
