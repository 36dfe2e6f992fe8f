controller: volumeattributesclass-protection-controller
objects:
  - {kind: VolumeAttributesClass, apiVersion: storage.k8s.io/v1, metadata: {name: fast, uid: f, resourceVersion: "10", deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [kubernetes.io/vac-protection]}, driverName: d}
cases:
  - name: a class that nothing names goes
    key: fast
    objects:
      - {kind: PersistentVolume, metadata: {name: v, uid: v}, spec: {volumeAttributesClassName: slow}}
    want:
      - patch: volumeattributesclasses.storage.k8s.io fast
        with: {metadata: {finalizers: [], resourceVersion: "10"}}
  - name: the class of a claim stays
    key: fast
    objects:
      - {kind: PersistentVolumeClaim, metadata: {name: c, namespace: shop, uid: c}, spec: {volumeAttributesClassName: fast}}
    want: []
  - name: the class of a volume stays
    key: fast
    objects:
      - {kind: PersistentVolume, metadata: {name: v, uid: v}, spec: {volumeAttributesClassName: fast}}
    want: []
  - name: a class that is not deleted keeps its finalizer
    key: fast
    with: {VolumeAttributesClass fast: {metadata: {deletionTimestamp: null}}}
    want: []
  - name: the class that a volume still has stays
    key: fast
    objects:
      - {kind: PersistentVolumeClaim, metadata: {name: c, namespace: shop, uid: c}, spec: {volumeAttributesClassName: slow}, status: {currentVolumeAttributesClassName: fast}}
    want: []
  - name: the class that a volume is to get stays
    key: fast
    objects:
      - {kind: PersistentVolumeClaim, metadata: {name: c, namespace: shop, uid: c}, spec: {volumeAttributesClassName: slow}, status: {modifyVolumeStatus: {status: InProgress, targetVolumeAttributesClassName: fast}}}
    want: []
