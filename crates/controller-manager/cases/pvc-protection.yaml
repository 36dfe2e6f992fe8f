controller: pvc-protection-controller
objects:
  - {kind: PersistentVolumeClaim, metadata: {name: data, namespace: shop, uid: c, resourceVersion: "10", deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [kubernetes.io/pvc-protection, other]}}
cases:
  - name: an unused claim loses its finalizer after a check against the server
    key: shop/data
    want:
      - {require-unchanged: "shop: pods"}
      - patch: persistentvolumeclaims shop data
        with: {metadata: {finalizers: [other], resourceVersion: "10"}}
  - name: no check is needed if the pod cache is newer than the claim
    key: shop/data
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, resourceVersion: "11"}, spec: {nodeName: n1}, status: {phase: Running}}]
    want: [{patch: persistentvolumeclaims shop data}]
  - name: a claim that a pod uses keeps its finalizer
    key: shop/data
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {nodeName: n1, volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}, status: {phase: Running}}]
    want: []
  - name: a terminated pod still counts, because its volume may be mounted
    key: shop/data
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {nodeName: n1, volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}, status: {phase: Succeeded}}]
    want: []
  - name: unscheduled pods and pods in other namespaces do not count
    key: shop/data
    objects:
      - {kind: Pod, metadata: {name: q, namespace: shop, uid: q}, spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}, status: {phase: Pending}}
      - {kind: Pod, metadata: {name: p, namespace: else, uid: r}, spec: {nodeName: n1, volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}, status: {phase: Running}}
    want: [{require-unchanged: "shop: pods"}, {patch: persistentvolumeclaims shop data}]
  - name: the claim of a pod's ephemeral volume counts as well
    key: shop/p-v
    with: {PersistentVolumeClaim data: {metadata: {name: p-v}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {nodeName: n1, volumes: [{name: v, ephemeral: {}}]}, status: {phase: Running}}]
    want: []
  - name: an ephemeral volume's claim is released once the node has finished with the pod
    key: shop/p-v
    with: {PersistentVolumeClaim data: {metadata: {name: p-v, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: p, controller: true}]}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, resourceVersion: "11", deletionTimestamp: "2030-01-01T00:00:00Z", deletionGracePeriodSeconds: 0, finalizers: [foregroundDeletion]}, spec: {nodeName: n1, volumes: [{name: v, ephemeral: {}}]}, status: {phase: Running}}]
    want: [{patch: persistentvolumeclaims shop p-v}]
  - name: a claim that is not deleted keeps its finalizer
    key: shop/data
    with: {PersistentVolumeClaim data: {metadata: {deletionTimestamp: null}}}
    want: []
  - name: a missing finalizer is added
    key: shop/data
    with: {PersistentVolumeClaim data: {metadata: {deletionTimestamp: null, finalizers: [other]}}}
    want: [{patch: persistentvolumeclaims shop data, with: {metadata: {finalizers: [other, kubernetes.io/pvc-protection]}}}]
