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
  - name: a claim is made from the template, and owned by the pod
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
  - name: the pod is told the name of its claim
    key: pod ml/p
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: p-gpu-abcde, namespace: ml, uid: c, annotations: {resource.kubernetes.io/pod-claim-name: gpu}, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}, spec: {}}
    want:
      - strategic-patch: pods ml p /status
        with: {metadata: {uid: pod-uid}, status: {resourceClaimStatuses: [{name: gpu, resourceClaimName: p-gpu-abcde}]}}
  - name: a claim that is known is made once
    key: pod ml/p
    with: {Pod p: {status: {resourceClaimStatuses: [{name: gpu, resourceClaimName: p-gpu-abcde}]}}}
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: p-gpu-abcde, namespace: ml, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}, spec: {}}
    want: []
  - name: there is no template
    key: pod ml/p
    without: [ResourceClaimTemplate gpus]
    want:
      - event: 'Warning FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template "gpus": resourceclaimtemplate.resource.k8s.io "gpus" not found'
  - name: a pod that has ended needs none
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
  - name: a claim in use stays
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, resourceVersion: "7"}, spec: {}, status: {allocation: {}, reservedFor: [{resource: pods, name: p, uid: pod-uid}]}}
    want: []
  - name: the devices of a claim are free when its last pod has ended
    key: ml/cluster-gpu
    with: {Pod p: {status: {phase: Failed}}}
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, resourceVersion: "7"}, spec: {}, status: {allocation: {}, reservedFor: [{resource: pods, name: p, uid: pod-uid}]}}
    want:
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu /status
        with: {metadata: {resourceVersion: "7"}, status: {reservedFor: null, allocation: null, devices: null}}
  - name: a pod that is not seen must not exist
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c}, spec: {}, status: {allocation: {}, reservedFor: [{resource: pods, name: q, uid: q-uid}, {resource: pods, name: p, uid: pod-uid}]}}
    want:
      - require-absent: pods ml q q-uid
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu /status
        with: {status: {reservedFor: [{resource: pods, name: p, uid: pod-uid}]}}
  - name: a claim of a pod that has ended is deleted
    key: ml/p-gpu-abcde
    with: {Pod p: {status: {phase: Succeeded}}}
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: p-gpu-abcde, namespace: ml, uid: c, ownerReferences: [{apiVersion: v1, kind: Pod, name: p, uid: pod-uid, controller: true}]}, spec: {}}
    want: [{delete: resourceclaims.resource.k8s.io ml p-gpu-abcde, uid: c}]
  - name: a deleted claim gives its devices back before it goes
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [resource.kubernetes.io/delete-protection]}, spec: {}, status: {allocation: {}}}
    want:
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu /status
        with: {status: {reservedFor: null, allocation: null, devices: null}}
  - name: a deleted claim without devices goes
    key: ml/cluster-gpu
    objects:
      - {apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: cluster-gpu, namespace: ml, uid: c, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [resource.kubernetes.io/delete-protection]}, spec: {}}
    want:
      - patch: resourceclaims.resource.k8s.io ml cluster-gpu
        with: {metadata: {finalizers: []}}
