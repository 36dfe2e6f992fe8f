controller: ephemeral-volume-controller
objects:
  - kind: Pod
    metadata: {name: p, namespace: shop, uid: pod-uid}
    spec:
      volumes:
        - {name: other, emptyDir: {}}
        - name: scratch
          ephemeral:
            volumeClaimTemplate:
              metadata: {labels: {app: a}, annotations: {note: b}}
              spec: {accessModes: [ReadWriteOnce], storageClassName: local-path, resources: {requests: {storage: 1Gi}}}
cases:
  - name: a claim is made, and owned by the pod
    key: shop/p
    want:
      - create: persistentvolumeclaims shop
        object:
          metadata:
            name: p-scratch
            namespace: shop
            labels: {app: a}
            annotations: {note: b}
            ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true, blockOwnerDeletion: true}]
          spec: {accessModes: [ReadWriteOnce], storageClassName: local-path, resources: {requests: {storage: 1Gi}}}
  - name: it is made once
    key: shop/p
    objects: [{kind: PersistentVolumeClaim, metadata: {name: p-scratch, namespace: shop, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}}]
    want: []
  - name: somebody else's claim of the name is not taken
    key: shop/p
    objects: [{kind: PersistentVolumeClaim, metadata: {name: p-scratch, namespace: shop, uid: c}}]
    want: [{event: "Warning FailedBinding: ephemeral volume scratch: PVC shop/p-scratch was not created for pod shop/p (pod is not owner)"}]
  - name: nor that of a pod of the same name before it
    key: shop/p
    objects: [{kind: PersistentVolumeClaim, metadata: {name: p-scratch, namespace: shop, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: earlier, controller: true}]}}]
    want: [{event: "Warning FailedBinding: ephemeral volume scratch: PVC shop/p-scratch was not created for pod shop/p (pod is not owner)"}]
  - name: a pod that is going gets none
    key: shop/p
    with: {Pod p: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
