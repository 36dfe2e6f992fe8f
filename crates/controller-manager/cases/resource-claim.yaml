controller: resource-claim-controller
objects:
  - kind: Pod
    metadata: {name: p, namespace: ml, uid: pod-uid}
    spec:
      resourceClaims:
        - {name: gpu, resourceClaimTemplateName: gpus}
        - {name: shared, resourceClaimName: cluster-gpu}
    status: {phase: Pending}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaimTemplate
    metadata: {name: gpus, namespace: ml}
    spec:
      metadata: {labels: {app: a}, annotations: {note: b}}
      spec: {devices: {requests: [{name: one, exactly: {deviceClassName: gpu, allocationMode: ExactCount, count: 1}}]}}
cases:
  - name: a claim is created from the template and owned by the pod
    key: pod ml/p
    want:
      - create: resourceclaims.resource.k8s.io ml
        object:
          metadata:
            generateName: p-gpu-
            labels: {app: a}
            annotations: {note: b, resource.kubernetes.io/pod-claim-name: gpu}
            ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true, blockOwnerDeletion: true}]
          spec: {devices: {requests: [{name: one, exactly: {deviceClassName: gpu, allocationMode: ExactCount, count: 1}}]}}
  - name: the claim's name is recorded in the pod's status
    key: pod ml/p
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: p-gpu-abcde, namespace: ml, uid: c, annotations: {resource.kubernetes.io/pod-claim-name: gpu}, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}, spec: {}}
    want:
      - strategic-patch: pods ml p /status
        with: {metadata: {uid: pod-uid}, status: {resourceClaimStatuses: [{name: gpu, resourceClaimName: p-gpu-abcde}]}}
  - name: a recorded claim is not created again
    key: pod ml/p
    with: {Pod p: {status: {resourceClaimStatuses: [{name: gpu, resourceClaimName: p-gpu-abcde}]}}}
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: p-gpu-abcde, namespace: ml, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}, spec: {}}
    want: []
  - name: the template does not exist
    key: pod ml/p
    without: [ResourceClaimTemplate gpus]
    want:
      - event: 'Warning FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template "gpus": resourceclaimtemplate.resource.k8s.io "gpus" not found'
  - name: a terminated pod gets no claim
    key: pod ml/p
    with: {Pod p: {status: {phase: Succeeded}}}
    want: []
  - name: an allocated claim is reserved for a pod that has a node already
    key: pod ml/p
    with: {Pod p: {spec: {nodeName: n1}, status: {resourceClaimStatuses: [{name: gpu}]}}}
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, resourceVersion: "7"}, spec: {}, status: {allocation: {}}}
    want:
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu /status
        with: {metadata: {resourceVersion: "7"}, status: {reservedFor: [{resource: pods, name: p, uid: pod-uid}]}}
  - name: a claim in use is kept
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, resourceVersion: "7"}, spec: {}, status: {allocation: {}, reservedFor: [{resource: pods, name: p, uid: pod-uid}]}}
    want: []
  - name: a claim is deallocated when its last pod has terminated
    key: ml/cluster-gpu
    with: {Pod p: {status: {phase: Failed}}}
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, resourceVersion: "7"}, spec: {}, status: {allocation: {}, reservedFor: [{resource: pods, name: p, uid: pod-uid}]}}
    want:
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu /status
        with: {metadata: {resourceVersion: "7"}, status: {reservedFor: null, allocation: null, devices: null}}
  - name: a reservation is removed only if the server confirms that its pod is gone
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c}, spec: {}, status: {allocation: {}, reservedFor: [{resource: pods, name: q, uid: q-uid}, {resource: pods, name: p, uid: pod-uid}]}}
    want:
      - require-absent: pods ml q q-uid
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu /status
        with: {status: {reservedFor: [{resource: pods, name: p, uid: pod-uid}]}}
  - name: the claim of a terminated pod is deleted
    key: ml/p-gpu-abcde
    with: {Pod p: {status: {phase: Succeeded}}}
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: p-gpu-abcde, namespace: ml, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}, spec: {}}
    want: [{delete: resourceclaims.resource.k8s.io ml p-gpu-abcde, uid: c}]
  - name: a deleted claim is deallocated before its finalizer is removed
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [resource.kubernetes.io/delete-protection]}, spec: {}, status: {allocation: {}}}
    want:
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu /status
        with: {status: {reservedFor: null, allocation: null, devices: null}}
  - name: a deleted claim without devices loses its finalizer
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [resource.kubernetes.io/delete-protection]}, spec: {}}
    want:
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu
        with: {metadata: {finalizers: []}}
