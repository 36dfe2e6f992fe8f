controller: device-taint-eviction-controller
objects:
  - kind: Pod
    metadata: {name: p, namespace: ml, uid: pod-uid}
    spec: {nodeName: n1, resourceClaims: [{name: gpu, resourceClaimName: c}]}
    status: {phase: Running}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    metadata: {name: c, namespace: ml}
    status:
      allocation: {devices: {results: [{request: r, driver: d.io, pool: n1, device: d0}]}}
      reservedFor: [{resource: pods, name: p, uid: pod-uid}]
  - apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    metadata: {name: s}
    spec: {driver: d.io, nodeName: n1, pool: {name: n1, generation: 1}, devices: [{name: d0}, {name: d1}]}
  - apiVersion: resource.k8s.io/v1
    kind: DeviceTaintRule
    metadata: {name: repair, uid: rule-uid, generation: 2}
    spec: {deviceSelector: {pool: n1}, taint: {key: repair, effect: NoExecute, timeAdded: "2030-01-01T00:00:00Z"}}
cases:
  - name: a rule evicts the pods that use its devices
    key: pod ml/p
    want: &evicted
      - patch: pods ml p /status
        with: {status: {conditions: [{type: DisruptionTarget, status: "True", reason: DeletionByDeviceTaintManager}]}}
      - event: "Normal DeviceTaintManagerEviction: Marking for deletion"
      - {delete: pods ml p, uid: pod-uid}
  - name: a rule applies to a device that is no longer published
    key: pod ml/p
    without: [ResourceSlice s]
    want: *evicted
  - name: a claim for extended resources counts
    key: pod ml/p
    with: {Pod p: {spec: {resourceClaims: null}, status: {extendedResourceClaimStatus: {resourceClaimName: c, requestMappings: []}}}}
    want: *evicted
  - name: a rule for another device
    key: pod ml/p
    with: {DeviceTaintRule repair: {spec: {deviceSelector: {device: d1}}}}
    want: []
  - name: a rule without a selector
    key: pod ml/p
    with: {DeviceTaintRule repair: {spec: {deviceSelector: null}}}
    want: []
  - name: a NoSchedule rule
    key: pod ml/p
    with: &no-schedule {DeviceTaintRule repair: {spec: {taint: {effect: NoSchedule}}}}
    want: []
  - name: a NoExecute taint in the slice
    key: pod ml/p
    without: [DeviceTaintRule repair]
    with: &tainted-slice {ResourceSlice s: {spec: {devices: [{name: d0, taints: [{key: hot, effect: NoExecute, timeAdded: "2030-01-01T00:00:00Z"}]}, {name: d1, taints: [{key: hot, effect: NoExecute}]}]}}}
    want: *evicted
  - name: a NoSchedule taint in the slice
    key: pod ml/p
    without: [DeviceTaintRule repair]
    with: {ResourceSlice s: {spec: {devices: [{name: d0, taints: [{key: hot, effect: NoSchedule, timeAdded: "2030-01-01T00:00:00Z"}]}, {name: d1, taints: [{key: hot, effect: NoExecute}]}]}}}
    want: []
  - name: a taint in an outdated slice
    key: pod ml/p
    without: [DeviceTaintRule repair]
    with: *tainted-slice
    objects: [{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: new}, spec: {driver: d.io, pool: {name: n1, generation: 2}, devices: [{name: d0}]}}]
    want: []
  - name: another node's slice cannot add a taint
    key: pod ml/p
    without: [DeviceTaintRule repair]
    objects: [{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: new}, spec: {driver: d.io, nodeName: n2, pool: {name: n1, generation: 2}, devices: [{name: d0, taints: [{key: hot, effect: NoExecute}]}]}}]
    want: []
  - name: another node's slice cannot hide a taint
    key: pod ml/p
    without: [DeviceTaintRule repair]
    with: *tainted-slice
    objects: [{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: new}, spec: {driver: d.io, nodeName: n2, pool: {name: n1, generation: 2}, devices: [{name: d0}]}}]
    want: *evicted
  - name: a pod without a node
    key: pod ml/p
    with: {Pod p: {spec: {nodeName: null}}}
    want: []
  - name: a finished pod
    key: pod ml/p
    with: {Pod p: {status: {phase: Succeeded}}}
    want: []
  - name: another pod with the same name
    key: pod ml/p
    with: {Pod p: {metadata: {uid: other}}}
    want: []
  - name: the shortest toleration counts from timeAdded
    key: pod ml/p
    at: 20
    with: &one-minute {ResourceClaim c: {status: {allocation: {devices: {results: [{request: r, driver: d.io, pool: n1, device: d0, tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 90}, {key: repair, effect: NoExecute, tolerationSeconds: 60}, {key: other, operator: Exists}]}]}}}}}
    want: [{requeue: 40}]
  - name: an expired toleration
    key: pod ml/p
    at: 60
    with: *one-minute
    want: *evicted
  - name: deleting the rule cancels a pending eviction
    key: pod ml/p
    before: [0]
    at: 20
    with: *one-minute
    deleted: [DeviceTaintRule repair]
    want: [{event: "Normal DeviceTaintManagerEviction: Cancelling deletion"}]
  - name: a toleration without a time limit wins
    key: pod ml/p
    with: &forever {ResourceClaim c: {status: {allocation: {devices: {results: [{request: r, driver: d.io, pool: n1, device: d0, tolerations: [{key: repair, effect: NoExecute, tolerationSeconds: 0}, {operator: Exists}]}]}}}}}
    want: []
  - name: the longest possible toleration
    key: pod ml/p
    with: {ResourceClaim c: {status: {allocation: {devices: {results: [{request: r, driver: d.io, pool: n1, device: d0, tolerations: [{key: repair, effect: NoExecute, tolerationSeconds: 9223372036854775807}]}]}}}}}
    want: [{requeue: 3600}]
  - name: the condition counts pending pods
    key: repair
    want: &pending [{patch: devicetaintrules.resource.k8s.io repair /status, with: {status: {conditions: [{type: EvictionInProgress, observedGeneration: 2, status: "True", reason: PodsPendingEviction, message: "1 pod needs to be evicted in 1 namespace."}]}}}]
  - name: the condition counts a pod that is gone
    key: repair
    before: [0]
    at: 20
    deleted: [Pod p]
    want: &completed [{patch: devicetaintrules.resource.k8s.io repair /status, with: {status: {conditions: [{type: EvictionInProgress, observedGeneration: 2, status: "False", reason: Completed, message: "1 pod evicted since starting the controller."}]}}}]
  - name: the condition counts a terminating pod once
    key: repair
    before: [0, 1]
    at: 20
    with: {Pod p: {metadata: {deletionTimestamp: "2030-01-01T00:00:30Z"}, status: {conditions: [{type: DisruptionTarget, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
    want: *completed
  - name: a pod that is deleted before its time was not evicted
    key: repair
    before: [0]
    at: 20
    with: *one-minute
    deleted: [Pod p]
    want: &not-started [{patch: devicetaintrules.resource.k8s.io repair /status, with: {status: {conditions: [{type: EvictionInProgress, observedGeneration: 2, status: "False", reason: NotStarted, message: ""}]}}}]
  - name: a tolerating pod is not pending
    key: repair
    with: *forever
    want: *not-started
  - name: the condition changes at most every ten seconds
    key: repair
    at: 4
    with: {DeviceTaintRule repair: {status: {conditions: [{type: EvictionInProgress, status: "False", reason: NotStarted, message: "", observedGeneration: 2, lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
    want: [{requeue: 6}]
  - name: a new spec is reported at once
    key: repair
    at: 4
    with: {DeviceTaintRule repair: {status: {conditions: [{type: EvictionInProgress, status: "False", reason: NotStarted, message: "", observedGeneration: 1, lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
    want: *pending
  - name: the effect None gives a preview
    key: repair
    with: {DeviceTaintRule repair: {spec: {taint: {effect: None}}}}
    want: [{patch: devicetaintrules.resource.k8s.io repair /status, with: {status: {conditions: [{type: EvictionInProgress, observedGeneration: 2, status: "False", reason: NoEffect, message: "2 published devices selected. 1 allocated device selected. 1 pod would be evicted in 1 namespace if the effect was NoExecute. This information will not be updated again. Recreate the DeviceTaintRule to trigger an update."}]}}}]
  - name: the preview is not updated
    key: repair
    at: 60
    with: {DeviceTaintRule repair: {spec: {taint: {effect: None}}, status: {conditions: [{type: EvictionInProgress, status: "False", reason: NotStarted, message: "", observedGeneration: 2, lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
    want: []
  - name: the condition of a NoSchedule rule
    key: repair
    with: *no-schedule
    want: [{patch: devicetaintrules.resource.k8s.io repair /status, with: {status: {conditions: [{type: EvictionInProgress, observedGeneration: 2, status: "False", reason: OtherEffect, message: "Eviction only happens for the NoExecute effect."}]}}}]
