controller: replicaset-controller
objects:
  - apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: web, namespace: shop, uid: rs, generation: 1, resourceVersion: "10"}
    spec:
      replicas: 2
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: web}]}}
    status: {replicas: 0, terminatingReplicas: 0, observedGeneration: 1}
cases:
  - name: missing pods are created in one batch
    key: shop/web
    want:
      - batch:
          - create: pods shop
            object:
              kind: Pod
              metadata:
                generateName: web-
                labels: {app: web}
                ownerReferences: [{kind: ReplicaSet, name: web, uid: rs, controller: true, blockOwnerDeletion: true}]
              spec: {containers: [{name: c, image: web}]}
          - create: pods shop
  - name: a failure sets a condition while the batch is retried
    key: shop/web
    failure: "exceeded quota"
    want:
      - patch: replicasets.apps shop web /status
        with:
          metadata: {resourceVersion: "10"}
          status: {conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate, message: exceeded quota}]}
      - batch: [{create: pods shop}, {create: pods shop}]
  - name: terminated, terminating and unrelated pods do not count
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 1}}}
    objects:
      - {kind: Pod, metadata: {name: ended, namespace: shop, uid: a, resourceVersion: "11", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {}, status: {phase: Failed}}
      - {kind: Pod, metadata: {name: dying, namespace: shop, uid: b, resourceVersion: "11", deletionTimestamp: "2030-01-01T00:00:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {}}
      - {kind: Pod, metadata: {name: foreign, namespace: shop, uid: c, resourceVersion: "11", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: other, uid: other, controller: true}]}, spec: {}}
    want:
      - {patch: replicasets.apps shop web /status, with: {status: {terminatingReplicas: 1}}}
      - {replace: [[{create: pods shop}]]}
  - name: pods that failed early are replaced with backoff, and other missing pods are created
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 5}, status: {replicas: 1, fullyLabeledReplicas: 1}}}
    objects:
      - {kind: Pod, metadata: {name: before, namespace: shop, uid: a, creationTimestamp: "2029-12-30T00:00:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: OutOfcpu}}
      - {kind: Pod, metadata: {name: runs, namespace: shop, uid: b, creationTimestamp: "2029-12-31T00:00:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running}}
      - {kind: Pod, metadata: {name: refused, namespace: shop, uid: c, creationTimestamp: "2029-12-31T00:00:10Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden, containerStatuses: [{name: c, state: {waiting: {reason: ContainerCreating}}}]}}
      - {kind: Pod, metadata: {name: evicted, namespace: shop, uid: d, creationTimestamp: "2029-12-31T00:00:10Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: Evicted, containerStatuses: [{name: c, state: {terminated: {exitCode: 137, startedAt: "2029-12-31T00:00:11Z", finishedAt: "2029-12-31T00:00:15Z"}}}]}}
      - {kind: Pod, metadata: {name: ran, namespace: shop, uid: e, creationTimestamp: "2029-12-31T00:00:05Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: Evicted, containerStatuses: [{name: c, state: {terminated: {exitCode: 137, startedAt: "2029-12-31T00:00:10Z", finishedAt: "2029-12-31T00:10:10Z"}}}]}}
    want:
      - {batch: [{create: pods shop}, {create: pods shop}]}
      - {replace: [[{create: pods shop}], [{create: pods shop}]]}
  - name: the latest ten pods that failed early are kept
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 1}}}
    objects: &refused
      - {kind: Pod, metadata: {name: r00, namespace: shop, uid: r00, creationTimestamp: "2029-12-31T00:59:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r01, namespace: shop, uid: r01, creationTimestamp: "2029-12-31T00:58:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r02, namespace: shop, uid: r02, creationTimestamp: "2029-12-31T00:57:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r03, namespace: shop, uid: r03, creationTimestamp: "2029-12-31T00:56:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r04, namespace: shop, uid: r04, creationTimestamp: "2029-12-31T00:55:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r05, namespace: shop, uid: r05, creationTimestamp: "2029-12-31T00:54:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r06, namespace: shop, uid: r06, creationTimestamp: "2029-12-31T00:53:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r07, namespace: shop, uid: r07, creationTimestamp: "2029-12-31T00:52:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r08, namespace: shop, uid: r08, creationTimestamp: "2029-12-31T00:51:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r09, namespace: shop, uid: r09, creationTimestamp: "2029-12-31T00:50:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r10, namespace: shop, uid: r10, creationTimestamp: "2029-12-31T00:49:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
      - {kind: Pod, metadata: {name: r11, namespace: shop, uid: r11, creationTimestamp: "2029-12-31T00:48:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, reason: SysctlForbidden}}
    want:
      - batch: [{delete: pods shop r10, uid: r10}, {delete: pods shop r11, uid: r11}]
      - {replace: [[{create: pods shop}]]}
  - name: a set with more than ten replicas keeps that many pods that failed early
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 11}}}
    objects: *refused
    want:
      - batch: [{delete: pods shop r11, uid: r11}]
      - {replace: [[{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}], [{create: pods shop}]]}
  - name: a repeated failure does not update the condition
    key: shop/web
    failure: 'pods "web-fghij" is forbidden: exceeded quota'
    with: {ReplicaSet web: {status: {conditions: [{type: ReplicaFailure, status: "True", reason: FailedCreate, message: 'pods "web-abcde" is forbidden: exceeded quota'}]}}}
    want: [{batch: [{create: pods shop}, {create: pods shop}]}]
  - name: matching orphans are adopted after rechecking the owner, and other pods are released
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 0}}}
    objects:
      - {kind: Pod, metadata: {name: orphan, namespace: shop, uid: a, resourceVersion: "11", labels: {app: web}}, spec: {}}
      - {kind: Pod, metadata: {name: stray, namespace: shop, uid: b, resourceVersion: "12", labels: {app: else}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {}}
    want:
      - batch:
          - patch: pods shop stray
            with: {metadata: {ownerReferences: [], resourceVersion: "12"}}
      - require-alive: replicasets.apps shop web rs
      - batch:
          - patch: pods shop orphan
            with: {metadata: {ownerReferences: [{uid: rs, controller: true}], resourceVersion: "11"}}
  - name: scaling down deletes unscheduled pods first, then unready ones, then the newest
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 1}, status: {replicas: 4, fullyLabeledReplicas: 4, readyReplicas: 2, availableReplicas: 2}}}
    objects:
      - {kind: Pod, metadata: {name: old, namespace: shop, uid: a, creationTimestamp: "2029-01-01T00:00:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-01-01T00:00:10Z"}]}}
      - {kind: Pod, metadata: {name: young, namespace: shop, uid: b, creationTimestamp: "2029-12-02T00:00:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n2}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-02T00:00:10Z"}]}}
      - {kind: Pod, metadata: {name: sick, namespace: shop, uid: c, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n3}, status: {phase: Running}}
      - {kind: Pod, metadata: {name: waiting, namespace: shop, uid: d, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {}, status: {phase: Pending}}
    want:
      - batch:
          - {delete: pods shop waiting, uid: d}
          - {delete: pods shop sick, uid: c}
          - {delete: pods shop young, uid: b}
  - name: ready pods become available after minReadySeconds without another change
    key: shop/web
    at: 5
    with: {ReplicaSet web: {spec: {replicas: 1, minReadySeconds: 30}, status: {replicas: 1, fullyLabeledReplicas: 1, readyReplicas: 1}}}
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: a, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: node-a}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}
    want: [{requeue: 25}]
  - name: a set that is being deleted creates no pods
    key: shop/web
    with: {ReplicaSet web: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
  - name: a pod whose node's clock runs ahead is available as soon as it is ready
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 1}, status: {replicas: 1, fullyLabeledReplicas: 1, readyReplicas: 1}}}
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: a, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: node-a}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2030-01-01T00:01:00Z"}]}}
    want: [{patch: replicasets.apps shop web /status, with: {metadata: {resourceVersion: "10"}, status: {availableReplicas: 1}}}]
  - name: scaling down orders pods by deletion cost, then by pods per node, then by UID
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: 1}, status: {replicas: 5, fullyLabeledReplicas: 5, readyReplicas: 5, availableReplicas: 5}}}
    objects:
      - {kind: Pod, metadata: {name: dear, namespace: shop, uid: a, annotations: {controller.kubernetes.io/pod-deletion-cost: "10"}, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}}
      - {kind: Pod, metadata: {name: cheap, namespace: shop, uid: z, annotations: {controller.kubernetes.io/pod-deletion-cost: "-1"}, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n2}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-01-01T00:00:00Z"}]}}
      - {kind: Pod, metadata: {name: crowded, namespace: shop, uid: d, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-01-01T00:00:00Z"}]}}
      - {kind: Pod, metadata: {name: equal, namespace: shop, uid: c, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n3}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-18T00:00:00Z"}]}}
      - {kind: Pod, metadata: {name: other, namespace: shop, uid: b, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {nodeName: n4}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-17T00:00:00Z"}]}}
    want:
      - batch:
          - {delete: pods shop cheap, uid: z}
          - {delete: pods shop crowded, uid: d}
          - {delete: pods shop other, uid: b}
          - {delete: pods shop equal, uid: c}
  - name: a rejected deletion sets a condition with a separate reason
    key: shop/web
    failure: "not now"
    with: {ReplicaSet web: {spec: {replicas: 0}, status: {replicas: 1, fullyLabeledReplicas: 1}}}
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: a, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}, spec: {}}
    want:
      - {patch: replicasets.apps shop web /status, with: {status: {conditions: [{type: ReplicaFailure, status: "True", reason: FailedDelete, message: not now}]}}}
      - batch: [{delete: pods shop p, uid: a}]
  - name: a negative replica count is harmless
    key: shop/web
    with: {ReplicaSet web: {spec: {replicas: -5}}}
    want: []
  - name: no replacements are created for orphans that are about to be adopted
    key: shop/web
    objects:
      - {kind: Pod, metadata: {name: orphan, namespace: shop, uid: a, resourceVersion: "11", labels: {app: web}}, spec: {}}
    want:
      - require-alive: replicasets.apps shop web rs
      - batch:
          - patch: pods shop orphan
  - name: a pod in another namespace does not count, whatever owner it names
    key: shop/web
    objects:
      - {kind: Pod, metadata: {name: p, namespace: other, uid: p, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: rs, controller: true}]}}
    want: [{batch: [{create: pods shop}, {create: pods shop}]}]
