controller: volumeattributesclass-protection-controller
objects:
  - {kind: VolumeAttributesClass, apiVersion: storage.k8s.io/v1, metadata: {name: fast, uid: f, resourceVersion: "10", deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [kubernetes.io/vac-protection]}, driverName: d}
cases:
  - name: an unused class loses its finalizer
    key: fast
    objects:
      - {kind: PersistentVolume, metadata: {name: v, uid: v}, spec: {volumeAttributesClassName: slow}}
    want:
      - patch: volumeattributesclasses.storage.k8s.io fast
        with: {metadata: {finalizers: [], resourceVersion: "10"}}
  - name: a class that a claim uses is kept
    key: fast
    objects:
      - {kind: PersistentVolumeClaim, metadata: {name: c, namespace: shop, uid: c}, spec: {volumeAttributesClassName: fast}}
    want: []
  - name: a class that a volume uses is kept
    key: fast
    objects:
      - {kind: PersistentVolume, metadata: {name: v, uid: v}, spec: {volumeAttributesClassName: fast}}
    want: []
  - name: a class that is not deleted keeps its finalizer
    key: fast
    with: {VolumeAttributesClass fast: {metadata: {deletionTimestamp: null}}}
    want: []
  - name: a claim's current class is kept
    key: fast
    objects:
      - {kind: PersistentVolumeClaim, metadata: {name: c, namespace: shop, uid: c}, spec: {volumeAttributesClassName: slow}, status: {currentVolumeAttributesClassName: fast}}
    want: []
  - name: a claim's target class is kept
    key: fast
    objects:
      - {kind: PersistentVolumeClaim, metadata: {name: c, namespace: shop, uid: c}, spec: {volumeAttributesClassName: slow}, status: {modifyVolumeStatus: {status: InProgress, targetVolumeAttributesClassName: fast}}}
    want: []
