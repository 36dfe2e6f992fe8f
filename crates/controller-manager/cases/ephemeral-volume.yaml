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
  - name: a claim is created and owned by the pod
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
  - name: an existing claim is not created again
    key: shop/p
    objects: [{kind: PersistentVolumeClaim, metadata: {name: p-scratch, namespace: shop, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}}]
    want: []
  - name: an unrelated claim with the same name is not used
    key: shop/p
    objects: [{kind: PersistentVolumeClaim, metadata: {name: p-scratch, namespace: shop, uid: c}}]
    want: [{event: "Warning FailedBinding: ephemeral volume scratch: PVC shop/p-scratch was not created for pod shop/p (pod is not owner)"}]
  - name: the claim of an earlier pod with the same name is not used
    key: shop/p
    objects: [{kind: PersistentVolumeClaim, metadata: {name: p-scratch, namespace: shop, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: earlier, controller: true}]}}]
    want: [{event: "Warning FailedBinding: ephemeral volume scratch: PVC shop/p-scratch was not created for pod shop/p (pod is not owner)"}]
  - name: a terminating pod gets no claim
    key: shop/p
    with: {Pod p: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
