controller: generic-garbage-collector
cases:
  - name: an object is deleted once the server confirms that its only owner is gone
    key: /v1/pods shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, resourceVersion: "7", ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: r, uid: r, controller: true}]}}]
    want:
      - require-absent: replicasets.apps shop r r
      - {delete: pods shop p, uid: p}
  - name: one existing owner keeps the object, and the dangling reference is removed
    key: /v1/pods shop/p
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, resourceVersion: "7", ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: r, uid: r}, {apiVersion: v1, kind: ConfigMap, name: c, uid: c}]}}
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}
    want:
      - require-absent: replicasets.apps shop r r
      - patch: pods shop p
        with: {metadata: {ownerReferences: [{kind: ConfigMap, name: c, uid: c}], uid: p, resourceVersion: "7"}}
  - name: another object with the owner's name is not the owner
    key: /v1/pods shop/p
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: c, uid: first}]}}
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: second}}
    want: [{require-absent: configmaps shop c first}, {delete: pods shop p}]
  - name: an owner of an unknown kind prevents deletion
    key: /v1/pods shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: example.com/v1, kind: Widget, name: w, uid: w}]}}]
    want: []
  - name: a cluster-scoped owner is found
    key: coordination.k8s.io/v1/leases kube-node-lease/node-a
    objects:
      - {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: node-a, namespace: kube-node-lease, uid: l, ownerReferences: [{apiVersion: v1, kind: Node, name: node-a, uid: "n"}]}}
      - {kind: Node, metadata: {name: node-a, uid: "n"}}
    want: []
  - name: foreground deletion of an owner deletes its dependent
    key: /v1/pods shop/p
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: r, uid: r, controller: true, blockOwnerDeletion: true}]}}
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: r, namespace: shop, uid: r, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion]}}
    want: [{delete: pods shop p, uid: p}]
  - name: foreground deletion propagates to a dependent that has dependents
    key: apps/v1/replicasets shop/r
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: r, uid: r, controller: true}]}}
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: r, namespace: shop, uid: r, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: d, uid: d, controller: true}]}}
      - {apiVersion: apps/v1, kind: Deployment, metadata: {name: d, namespace: shop, uid: d, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion]}}
    want: [{delete: replicasets.apps shop r, propagation: Foreground}]
  - name: an owner waits for its blocking dependents
    key: apps/v1/replicasets shop/r
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: r, uid: r, controller: true, blockOwnerDeletion: true}]}}
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: r, namespace: shop, uid: r, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion]}}
    want: []
  - name: an owner without dependents loses only its foregroundDeletion finalizer
    key: apps/v1/replicasets shop/r
    objects:
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: r, namespace: shop, uid: r, resourceVersion: "4", deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion, example.com/own]}}
    want: [{patch: replicasets.apps shop r, with: {metadata: {finalizers: [example.com/own], resourceVersion: "4"}}}]
  - name: orphaning removes the owner references before the owner is deleted
    key: apps/v1/replicasets shop/r
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: r, uid: r, controller: true}]}}
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: r, namespace: shop, uid: r, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [orphan]}}
    want:
      - batch: [{patch: pods shop p, with: {metadata: {ownerReferences: []}}}]
      - {patch: replicasets.apps shop r, with: {metadata: {finalizers: []}}}
  - name: an owner in another namespace does not count
    key: /v1/pods shop/p
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: c, uid: c}]}}
      - {kind: ConfigMap, metadata: {name: c, namespace: else, uid: c}}
    want:
      - event: 'Warning OwnerRefInvalidNamespace: ownerRef [v1/ConfigMap, namespace: shop, name: c, uid: c] does not exist in namespace "shop"'
      - require-absent: configmaps shop c c
      - {delete: pods shop p, uid: p}
  - name: a cluster-scoped object with a namespaced owner is kept
    key: /v1/nodes n1
    objects:
      - {kind: Node, metadata: {name: n1, uid: n1, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: c, uid: c}]}}
    want: [{event: 'Warning OwnerRefInvalidNamespace: ownerRef [v1/ConfigMap, namespace: , name: c, uid: c] does not exist in namespace ""'}]
  - name: an ownership cycle is broken by clearing blockOwnerDeletion
    key: /v1/pods shop/b
    objects:
      - {kind: Pod, metadata: {name: a, namespace: shop, uid: a, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion], ownerReferences: [{apiVersion: v1, kind: Pod, name: b, uid: b, blockOwnerDeletion: true}]}}
      - {kind: Pod, metadata: {name: b, namespace: shop, uid: b, resourceVersion: "3", ownerReferences: [{apiVersion: v1, kind: Pod, name: c, uid: c, blockOwnerDeletion: true}]}}
      - {kind: Pod, metadata: {name: c, namespace: shop, uid: c, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion], ownerReferences: [{apiVersion: v1, kind: Pod, name: a, uid: a, blockOwnerDeletion: true}]}}
    want: [{patch: pods shop b, with: {metadata: {resourceVersion: "3", ownerReferences: [{name: c, blockOwnerDeletion: false}]}}}]
  - name: after the cycle is broken, the object is deleted in the foreground
    key: /v1/pods shop/b
    objects:
      - {kind: Pod, metadata: {name: a, namespace: shop, uid: a, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion], ownerReferences: [{apiVersion: v1, kind: Pod, name: b, uid: b, blockOwnerDeletion: true}]}}
      - {kind: Pod, metadata: {name: b, namespace: shop, uid: b, ownerReferences: [{apiVersion: v1, kind: Pod, name: c, uid: c, blockOwnerDeletion: false}]}}
      - {kind: Pod, metadata: {name: c, namespace: shop, uid: c, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [foregroundDeletion]}}
    want: [{delete: pods shop b, propagation: Foreground}]
  - name: the remaining owner references keep fields that are false
    key: /v1/pods shop/p
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: gone, uid: g}, {apiVersion: v1, kind: ConfigMap, name: c, uid: c, controller: false, blockOwnerDeletion: false}]}}
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}
    want:
      - require-absent: configmaps shop gone g
      - {patch: pods shop p, with: {metadata: {ownerReferences: [{uid: c, controller: false, blockOwnerDeletion: false}]}}}
  - name: a reference with a wrong name is not reported as pointing to another namespace
    key: /v1/pods shop/p
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: wrong, uid: c}]}}
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}
    want: [{require-absent: configmaps shop wrong c}, {delete: pods shop p}]
  - name: an owner in a version that is not served keeps the object
    key: /v1/pods shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, ownerReferences: [{apiVersion: apps/v1beta2, kind: ReplicaSet, name: r, uid: r}]}}]
    want: []
