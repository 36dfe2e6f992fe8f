controller: expand-controller
objects:
  - kind: PersistentVolume
    metadata: {name: v, uid: v, annotations: {pv.kubernetes.io/provisioned-by: example.com/disks}}
    spec: {capacity: {storage: 1Gi}, csi: {driver: example.com/disks, volumeHandle: h}}
  - kind: PersistentVolumeClaim
    metadata: {name: data, namespace: shop, uid: c, annotations: {pv.kubernetes.io/bind-completed: "yes"}}
    spec: {volumeName: v, resources: {requests: {storage: 2Gi}}}
    status: {phase: Bound, capacity: {storage: 1Gi}}
cases:
  - name: the driver's resizer expands a claim
    key: shop/data
    want: [{event: "Normal ExternalExpanding: waiting for an external controller to expand this PVC"}]
  - name: nothing is reported when the claim already has the requested size
    key: shop/data
    with: {PersistentVolumeClaim data: {status: {capacity: {storage: 2Gi}}}}
    want: []
  - name: volumes on the nodes' disks need no resizer
    key: shop/data
    with: {PersistentVolume v: {metadata: {annotations: {pv.kubernetes.io/provisioned-by: kybern.io/local-path}}}}
    want: []
  - name: the claim of a removed plugin's volume names the driver that expands it
    key: shop/old
    objects:
      - {kind: PersistentVolume, metadata: {name: w, uid: w}, spec: {capacity: {storage: 1Gi}, cinder: {volumeID: h}}}
      - kind: PersistentVolumeClaim
        metadata: {name: old, namespace: shop, uid: o, annotations: {pv.kubernetes.io/bind-completed: "yes"}}
        spec: {volumeName: w, resources: {requests: {storage: 2Gi}}}
        status: {phase: Bound, capacity: {storage: 1Gi}}
    want:
      - patch: persistentvolumeclaims shop old
        with: {metadata: {annotations: {volume.kubernetes.io/storage-resizer: cinder.csi.openstack.org}}}
      - {event: "Normal ExternalExpanding: CSI migration enabled for kubernetes.io/cinder; waiting for external resizer to expand the pvc"}
