controller: disruption-controller
objects:
  - {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web, namespace: shop, uid: b, generation: 1, resourceVersion: "10"}, spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}}
  - {apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop, uid: d}, spec: {replicas: 4}}
  - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web-1, namespace: shop, uid: r, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: d, controller: true}]}, spec: {replicas: 3}}
  - {kind: Pod, metadata: {name: a, namespace: shop, uid: a, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-1, uid: r, controller: true}]}, status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: b, namespace: shop, uid: b, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-1, uid: r, controller: true}]}, status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: c, namespace: shop, uid: c, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-1, uid: r, controller: true}]}, status: {phase: Running}}
cases:
  - name: a minAvailable number is relative to the existing pods
    key: shop/web
    want:
      - patch: poddisruptionbudgets.policy shop web /status
        with:
          metadata: {resourceVersion: "10"}
          status:
            currentHealthy: 2
            desiredHealthy: 1
            expectedPods: 3
            disruptionsAllowed: 1
            observedGeneration: 1
            conditions: [{type: DisruptionAllowed, status: "True", reason: SufficientPods, message: "", observedGeneration: 1, lastTransitionTime: "2030-01-01T00:00:00Z"}]
  - name: a minAvailable percentage is relative to the owners' scale and rounds up
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {minAvailable: "30%"}}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {currentHealthy: 2, desiredHealthy: 2, expectedPods: 4, disruptionsAllowed: 0, conditions: [{status: "False", reason: InsufficientPods}]}}}]
  - name: a maxUnavailable percentage is relative to the owners' scale and rounds up
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {minAvailable: null, maxUnavailable: "60%"}}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {desiredHealthy: 1, expectedPods: 4, disruptionsAllowed: 1}}}]
  - name: a maxUnavailable number
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {minAvailable: null, maxUnavailable: 1}}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {desiredHealthy: 3, expectedPods: 4, disruptionsAllowed: 0}}}]
  - name: two ReplicaSets of one deployment count once
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {minAvailable: "50%"}}}
    objects:
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web-2, namespace: shop, uid: r2, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: d, controller: true}]}, spec: {replicas: 1}}
      - {kind: Pod, metadata: {name: d, namespace: shop, uid: d, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-2, uid: r2, controller: true}]}, status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {currentHealthy: 3, desiredHealthy: 2, expectedPods: 4, disruptionsAllowed: 1}}}]
  - name: a pod whose eviction was granted counts as unhealthy until the timeout
    key: shop/web
    at: 30
    with: {PodDisruptionBudget web: {status: {disruptedPods: {a: "2030-01-01T00:00:00Z", gone: "2030-01-01T00:00:00Z"}}}}
    want:
      - patch: poddisruptionbudgets.policy shop web /status
        with: {status: {currentHealthy: 1, disruptionsAllowed: 0, disruptedPods: {gone: null}}}
      - requeue: 90
  - name: after the timeout, the pod counts as healthy again and is reported
    key: shop/web
    at: 121
    with: {PodDisruptionBudget web: {status: {disruptedPods: {a: "2030-01-01T00:00:00Z"}}}}
    want:
      - {event: "Warning NotDeleted: Pod was expected by PDB shop/web to be deleted but it wasn't"}
      - patch: poddisruptionbudgets.policy shop web /status
        with: {status: {currentHealthy: 2, disruptionsAllowed: 1, disruptedPods: null}}
  - name: terminating pods are not healthy
    key: shop/web
    with: {Pod a: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {currentHealthy: 1, disruptionsAllowed: 0}}}]
  - name: pods whose controller has no scale block all evictions
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {minAvailable: "50%"}, status: {disruptionsAllowed: 3, currentHealthy: 3, desiredHealthy: 0, expectedPods: 3}}}
    objects:
      - {kind: Pod, metadata: {name: j, namespace: shop, uid: j, labels: {app: web}, ownerReferences: [{apiVersion: batch/v1, kind: Job, name: j, uid: jj, controller: true}]}}
    want:
      - {event: "Warning CalculateExpectedPodCountFailed: Failed to calculate the number of expected pods: jobs.batch does not implement the scale subresource"}
      - patch: poddisruptionbudgets.policy shop web /status
        with: {status: {disruptionsAllowed: 0, conditions: [{status: "False", reason: SyncFailed, message: jobs.batch does not implement the scale subresource}]}}
  - name: unmanaged pods are reported
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {minAvailable: null, maxUnavailable: 1}}}
    objects: [{kind: Pod, metadata: {name: own, namespace: shop, uid: own, labels: {app: web}}, status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}]
    want:
      - {event: 'Warning UnmanagedPods: Pods selected by this PodDisruptionBudget (selector: app=web) were found to be unmanaged. As a result, the status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set ".spec.minAvailable" field of the PDB to an integer value.'}
      - {patch: poddisruptionbudgets.policy shop web /status, with: {status: {expectedPods: 4, currentHealthy: 3}}}
  - name: a missing selector selects nothing
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {selector: null}}}
    want:
      - {event: "Normal NoPods: No matching pods found"}
      - {patch: poddisruptionbudgets.policy shop web /status, with: {status: {currentHealthy: 0, expectedPods: 0, disruptionsAllowed: 0}}}
  - name: an up-to-date status is left alone
    key: shop/web
    with: {PodDisruptionBudget web: {status: {currentHealthy: 2, desiredHealthy: 1, expectedPods: 3, disruptionsAllowed: 1, observedGeneration: 1, conditions: [{type: DisruptionAllowed, status: "True", reason: SufficientPods, message: "", observedGeneration: 1, lastTransitionTime: "2029-01-01T00:00:00Z"}]}}}
    want: []
  - name: a stale DisruptionTarget condition is reset after two minutes
    key: pod shop/a
    at: 120
    with: {Pod a: {metadata: {resourceVersion: "7"}, status: {conditions: [{type: DisruptionTarget, status: "True", reason: EvictionByEvictionAPI, lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
    want: [{patch: pods shop a /status, with: {metadata: {resourceVersion: "7"}, status: {conditions: [{type: DisruptionTarget, status: "False"}]}}}]
  - name: a DisruptionTarget condition is kept for two minutes
    key: pod shop/a
    at: 20
    with: {Pod a: {status: {conditions: [{type: DisruptionTarget, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
    want: [{requeue: 100}]
  - name: a failed calculation does not observe the generation
    key: shop/web
    with:
      PodDisruptionBudget web:
        spec: {minAvailable: "50%"}
        status: {disruptionsAllowed: 0, conditions: [{type: DisruptionAllowed, status: "False", reason: SyncFailed, message: jobs.batch does not implement the scale subresource, observedGeneration: 1, lastTransitionTime: "2029-01-01T00:00:00Z"}]}
    objects:
      - {kind: Pod, metadata: {name: j, namespace: shop, uid: j, labels: {app: web}, ownerReferences: [{apiVersion: batch/v1, kind: Job, name: j, uid: jj, controller: true}]}}
    want: []
  - name: a StatefulSet counts its own replicas, whoever controls it
    key: shop/web
    without: [Pod b, Pod c]
    with:
      PodDisruptionBudget web: {spec: {minAvailable: null, maxUnavailable: 1}}
      Pod a: {metadata: {ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: s, controller: true}]}}
    objects:
      - {apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, namespace: shop, uid: s, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: d, controller: true}]}, spec: {replicas: 7}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {expectedPods: 7}}}]
  - name: a budget that is being deleted stays current
    key: shop/web
    with: {PodDisruptionBudget web: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {disruptionsAllowed: 1}}}]
