controller: daemon-set-controller
objects:
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: log, namespace: shop, uid: d, generation: 1, resourceVersion: "10"}
    spec:
      revisionHistoryLimit: 10
      updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 0}}
      selector: {matchLabels: {app: log}}
      template: {metadata: {labels: {app: log}}, spec: {containers: [{name: c, image: "log:2"}]}}
    status: {observedGeneration: 1, desiredNumberScheduled: 3, currentNumberScheduled: 3, numberReady: 3, numberAvailable: 3, numberMisscheduled: 0, updatedNumberScheduled: 3}
  - {apiVersion: v1, kind: Node, metadata: {name: n1, labels: {disk: ssd}}, spec: {}}
  - {apiVersion: v1, kind: Node, metadata: {name: n2}, spec: {}}
  - {apiVersion: v1, kind: Node, metadata: {name: n3}, spec: {}}
  - apiVersion: apps/v1
    kind: ControllerRevision
    metadata: {name: log-old, namespace: shop, uid: log-old, resourceVersion: "11", labels: {app: log, controller-revision-hash: old}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}
    revision: 1
    data: {spec: {template: {$patch: replace, metadata: {labels: {app: log}}, spec: {containers: [{name: c, image: "log:1"}]}}}}
  - apiVersion: apps/v1
    kind: ControllerRevision
    metadata: {name: log-new, namespace: shop, uid: log-new, resourceVersion: "12", labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}
    revision: 2
    data: {spec: {template: {$patch: replace, metadata: {labels: {app: log}}, spec: {containers: [{name: c, image: "log:2"}]}}}}
  - apiVersion: v1
    kind: Pod
    metadata:
      name: log-1
      namespace: shop
      uid: p1
      resourceVersion: "21"
      creationTimestamp: "2029-12-30T00:00:00Z"
      labels: {app: log, controller-revision-hash: new}
      ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]
    spec: {nodeName: n1}
    status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}
  - apiVersion: v1
    kind: Pod
    metadata:
      name: log-2
      namespace: shop
      uid: p2
      resourceVersion: "22"
      creationTimestamp: "2029-12-30T00:00:00Z"
      labels: {app: log, controller-revision-hash: new}
      ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]
    spec: {nodeName: n2}
    status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}
  - apiVersion: v1
    kind: Pod
    metadata:
      name: log-3
      namespace: shop
      uid: p3
      resourceVersion: "23"
      creationTimestamp: "2029-12-30T00:00:00Z"
      labels: {app: log, controller-revision-hash: new}
      ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]
    spec: {nodeName: n3}
    status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}
cases:
  - name: a converged set is left alone
    key: shop/log
    want: []
  - name: the template is first saved as a revision
    key: shop/log
    without: [ControllerRevision log-old, ControllerRevision log-new]
    want: [{create: controllerrevisions.apps shop, object: {revision: 1, data: {spec: {template: {$patch: replace}}}}}, {requeue: 0}]
  - name: a rollback gives the old revision a new number
    key: shop/log
    with: {DaemonSet log: {spec: {template: {spec: {containers: [{name: c, image: "log:1"}]}}}}}
    want: [{patch: controllerrevisions.apps shop log-old, with: {revision: 3}}, {requeue: 0}]
  - name: a node without a pod gets one with node affinity and the default tolerations
    key: shop/log
    without: [Pod log-2]
    with: {DaemonSet log: {spec: {template: {spec: {tolerations: null}}}}}
    want:
      - patch: daemonsets.apps shop log /status
        with: {metadata: {resourceVersion: "10"}, status: {currentNumberScheduled: 2, numberReady: 2, numberAvailable: 2, numberUnavailable: 1, updatedNumberScheduled: 2}}
      - batch:
          - create: pods shop
            object:
              metadata:
                generateName: log-
                labels: {app: log, controller-revision-hash: new}
                ownerReferences: [{kind: DaemonSet, name: log, uid: d, controller: true, blockOwnerDeletion: true}]
              spec:
                affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [n2]}]}]}}}
                tolerations:
                  - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute}
                  - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute}
                  - {key: node.kubernetes.io/disk-pressure, operator: Exists, effect: NoSchedule}
                  - {key: node.kubernetes.io/memory-pressure, operator: Exists, effect: NoSchedule}
                  - {key: node.kubernetes.io/pid-pressure, operator: Exists, effect: NoSchedule}
                  - {key: node.kubernetes.io/unschedulable, operator: Exists, effect: NoSchedule}
  - name: an unscheduled pod counts for its target node
    key: shop/log
    without: [Pod log-2]
    objects:
      - {apiVersion: v1, kind: Pod, metadata: {name: log-x, namespace: shop, uid: x, creationTimestamp: "2029-12-30T00:00:00Z", labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}, spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [n2]}]}]}}}}, status: {phase: Pending, conditions: []}}
    want: [{patch: daemonsets.apps shop log /status, with: {status: {numberReady: 2, numberAvailable: 2, numberUnavailable: 1}}}]
  - name: an unscheduled pod for a deleted node is deleted
    key: shop/log
    objects:
      - {apiVersion: v1, kind: Pod, metadata: {name: log-x, namespace: shop, uid: x, creationTimestamp: "2029-12-30T00:00:00Z", labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}, spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [n9]}]}]}}}}, status: {phase: Pending, conditions: []}}
    want: [{batch: [{delete: pods shop log-x}]}]
  - name: nodes that no longer match lose their pods
    key: shop/log
    with:
      DaemonSet log: {spec: {template: {spec: {nodeSelector: {disk: ssd}}}}}
      ControllerRevision log-new: {data: {spec: {template: {spec: {nodeSelector: {disk: ssd}}}}}}
    want:
      - patch: daemonsets.apps shop log /status
        with: {status: {desiredNumberScheduled: 1, currentNumberScheduled: 1, numberMisscheduled: 2}}
      - batch: [{delete: pods shop log-2}, {delete: pods shop log-3}]
  - name: a NoSchedule taint prevents new pods but keeps existing ones
    key: shop/log
    without: [Pod log-3]
    with:
      Node n2: {spec: {taints: [{key: own, effect: NoSchedule}]}}
      Node n3: {spec: {taints: [{key: own, effect: NoSchedule}]}}
    want: [{patch: daemonsets.apps shop log /status, with: {status: {desiredNumberScheduled: 1, currentNumberScheduled: 1, numberMisscheduled: 1}}}]
  - name: a NoExecute taint removes the pod, unless daemon pods tolerate it by default
    key: shop/log
    with:
      Node n1: {spec: {taints: [{key: node.kubernetes.io/unreachable, effect: NoExecute}, {key: node.kubernetes.io/unschedulable, effect: NoSchedule}]}}
      Node n2: {spec: {taints: [{key: own, effect: NoExecute}]}}
    want:
      - patch: daemonsets.apps shop log /status
      - batch: [{delete: pods shop log-2}]
  - name: a node without a pod network only gets hostNetwork pods
    key: shop/log
    without: [Pod log-1]
    with:
      Node n1: {spec: {taints: [{key: node.kubernetes.io/network-unavailable, effect: NoSchedule}]}}
      DaemonSet log: {spec: {template: {spec: {hostNetwork: true}}}}
      ControllerRevision log-new: {data: {spec: {template: {spec: {hostNetwork: true}}}}}
    want:
      - patch: daemonsets.apps shop log /status
      - batch: [{create: pods shop}]
  - name: the first failed pod is deleted and replaced immediately
    key: shop/log
    with: {Pod log-1: {status: {phase: Failed, conditions: []}}}
    want:
      - patch: daemonsets.apps shop log /status
      - replace:
          - - event: "Warning FailedDaemonPod: Found failed daemon pod shop/log-1 on node n1, will try to kill it"
            - {delete: pods shop log-1}
            - {create: pods shop, object: {metadata: {annotations: {kybern.io/failed-before: "1"}}}}
  - name: pods that keep failing on a node are replaced with backoff
    key: shop/log
    at: 1
    with: {Pod log-1: {metadata: {creationTimestamp: "2030-01-01T00:00:00Z", annotations: {kybern.io/failed-before: "4"}}, status: {phase: Failed, conditions: []}}}
    want: [{patch: daemonsets.apps shop log /status}, {requeue: 7}]
  - name: after the backoff, the replacement records one more failure
    key: shop/log
    at: 8
    with: {Pod log-1: {metadata: {creationTimestamp: "2030-01-01T00:00:00Z", annotations: {kybern.io/failed-before: "4"}}, status: {phase: Failed, conditions: []}}}
    want:
      - patch: daemonsets.apps shop log /status
      - replace:
          - - event: "Warning FailedDaemonPod: Found failed daemon pod shop/log-1 on node n1, will try to kill it"
            - {delete: pods shop log-1}
            - {create: pods shop, object: {metadata: {annotations: {kybern.io/failed-before: "5"}}}}
  - name: a succeeded pod is deleted
    key: shop/log
    with: {Pod log-1: {status: {phase: Succeeded, conditions: []}}}
    want:
      - patch: daemonsets.apps shop log /status
      - event: "Normal SucceededDaemonPod: Found succeeded daemon pod shop/log-1 on node n1, will try to delete it"
      - batch: [{delete: pods shop log-1}]
  - name: a failed pod that is being deleted does not delay its replacement
    key: shop/log
    with: {Pod log-1: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}, status: {phase: Failed, conditions: []}}}
    want:
      - patch: daemonsets.apps shop log /status
      - batch: [{create: pods shop}]
  - name: of two pods on a node, the older one is kept
    key: shop/log
    objects:
      - {apiVersion: v1, kind: Pod, metadata: {name: log-z, namespace: shop, uid: z, creationTimestamp: "2029-12-31T00:00:00Z", labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}}
    want: [{batch: [{delete: pods shop log-z}]}]
  - name: an update deletes up to maxUnavailable old pods
    key: shop/log
    with:
      DaemonSet log: {status: {updatedNumberScheduled: null}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-2: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-3: {metadata: {labels: {controller-revision-hash: old}}}
    want: [{batch: [{delete: pods shop log-1}]}]
  - name: percentages round up
    key: shop/log
    with:
      DaemonSet log: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 34%}}}, status: {updatedNumberScheduled: null}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-2: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-3: {metadata: {labels: {controller-revision-hash: old}}}
    want: [{batch: [{delete: pods shop log-1}, {delete: pods shop log-2}]}]
  - name: an unavailable new pod blocks the update, and an unavailable old pod is replaced
    key: shop/log
    with:
      DaemonSet log: {status: {updatedNumberScheduled: 1, numberReady: 1, numberAvailable: 1, numberUnavailable: 2}}
      Pod log-1: {status: {conditions: []}}
      Pod log-2: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-3: {metadata: {labels: {controller-revision-hash: old}}, status: {conditions: []}}
    want: [{batch: [{delete: pods shop log-3}]}]
  - name: OnDelete replaces no pods automatically
    key: shop/log
    with:
      DaemonSet log: {spec: {updateStrategy: {type: OnDelete, rollingUpdate: null}}, status: {updatedNumberScheduled: 2}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
    want: []
  - name: with maxSurge, the new pod is created first
    key: shop/log
    with:
      DaemonSet log: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}, status: {updatedNumberScheduled: null}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-2: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-3: {metadata: {labels: {controller-revision-hash: old}}}
    want: [{batch: [{create: pods shop, object: {spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [n1]}]}]}}}}}}]}]
  - name: with maxSurge, the old pod is kept until the new one is available
    key: shop/log
    with:
      DaemonSet log: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}, status: {updatedNumberScheduled: null}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-2: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-3: {metadata: {labels: {controller-revision-hash: old}}}
    objects:
      - {apiVersion: v1, kind: Pod, metadata: {name: log-z, namespace: shop, uid: z, creationTimestamp: "2029-12-31T00:00:00Z", labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running, conditions: []}}
    want: []
  - name: with maxSurge, the old pod is deleted once the new one is available
    key: shop/log
    with:
      DaemonSet log: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}, status: {updatedNumberScheduled: null}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-2: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-3: {metadata: {labels: {controller-revision-hash: old}}}
    objects:
      - {apiVersion: v1, kind: Pod, metadata: {name: log-z, namespace: shop, uid: z, creationTimestamp: "2029-12-31T00:00:00Z", labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}}
    want: [{batch: [{delete: pods shop log-1}]}]
  - name: a node whose old pod is unavailable gets a new pod regardless of maxSurge
    key: shop/log
    with:
      DaemonSet log: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}, status: {updatedNumberScheduled: null}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}, status: {conditions: []}}
      Pod log-2: {metadata: {labels: {controller-revision-hash: old}}}
      Pod log-3: {metadata: {labels: {controller-revision-hash: old}}}
    want:
      - patch: daemonsets.apps shop log /status
      - batch: [{create: pods shop, object: {spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [n1]}]}]}}}}}}, {create: pods shop, object: {spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [n2]}]}]}}}}}}]
  - name: pods become available after minReadySeconds without another change
    key: shop/log
    at: 5
    with:
      DaemonSet log: {spec: {minReadySeconds: 30}, status: {numberAvailable: 2, numberUnavailable: 1}}
      Pod log-1: {status: {conditions: [{type: Ready, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}
    want: [{requeue: 25}]
  - name: duplicate revisions of a template are merged
    key: shop/log
    with:
      ControllerRevision log-old: {data: {spec: {template: {spec: {containers: [{name: c, image: "log:2"}]}}}}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
      DaemonSet log: {status: {updatedNumberScheduled: 2}, spec: {updateStrategy: {type: OnDelete, rollingUpdate: null}}}
    want:
      - batch: [{patch: pods shop log-1, with: {metadata: {labels: {controller-revision-hash: new}}}}]
      - {delete: controllerrevisions.apps shop log-old}
  - name: a manually created revision first gets its hash label
    key: shop/log
    with: {ControllerRevision log-new: {metadata: {labels: {controller-revision-hash: null}}}}
    want: [{patch: controllerrevisions.apps shop log-new, with: {metadata: {labels: {controller-revision-hash: log-new}, resourceVersion: "12"}}}]
  - name: revisions beyond the history limit are deleted unless a pod uses them
    key: shop/log
    with: {DaemonSet log: {spec: {revisionHistoryLimit: 0}}}
    want: [{batch: [{delete: controllerrevisions.apps shop log-old}]}]
  - name: a selector that matches everything is reported
    key: shop/log
    with: {DaemonSet log: {spec: {selector: {matchLabels: null}}}}
    want: [{event: "Warning SelectingAll: This daemon set is selecting all pods. A non-empty selector is required."}]
  - name: a set that is being deleted is left to the garbage collector
    key: shop/log
    without: [Pod log-1]
    with: {DaemonSet log: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
  - name: a new pod is labelled with the generation of the template
    key: shop/log
    without: [Pod log-2]
    with: {DaemonSet log: {metadata: {annotations: {deprecated.daemonset.template.generation: "2"}}}}
    want:
      - patch: daemonsets.apps shop log /status
      - batch: [{create: pods shop, object: {metadata: {labels: {pod-template-generation: "2"}}}}]
  - name: with maxSurge, a ready old pod is kept even within its minReadySeconds
    key: shop/log
    at: 5
    with:
      DaemonSet log: {spec: {minReadySeconds: 30, updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}, status: {updatedNumberScheduled: 2, numberAvailable: 2, numberUnavailable: 1}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}, status: {conditions: [{type: Ready, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}
    objects:
      - {apiVersion: v1, kind: Pod, metadata: {name: log-z, namespace: shop, uid: z, creationTimestamp: "2030-01-01T00:00:00Z", labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}, spec: {nodeName: n1}, status: {phase: Running, conditions: []}}
    want: [{requeue: 25}]
  - name: a new template ends the backoff
    key: shop/log
    at: 1
    with:
      DaemonSet log: {spec: {updateStrategy: {type: OnDelete, rollingUpdate: null}}}
      Pod log-1: {metadata: {creationTimestamp: "2030-01-01T00:00:00Z", labels: {controller-revision-hash: old}, annotations: {kybern.io/failed-before: "11"}}, status: {phase: Failed, conditions: []}}
    want:
      - patch: daemonsets.apps shop log /status
      - replace:
          - - event: "Warning FailedDaemonPod: Found failed daemon pod shop/log-1 on node n1, will try to kill it"
            - {delete: pods shop log-1}
            - {create: pods shop, object: {metadata: {annotations: {kybern.io/failed-before: "1"}}}}
  - name: with maxSurge, failures are also counted next to the old pod
    key: shop/log
    at: 8
    with:
      DaemonSet log: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}, status: {updatedNumberScheduled: 2}}
      Pod log-1: {metadata: {labels: {controller-revision-hash: old}}}
    objects:
      - {apiVersion: v1, kind: Pod, metadata: {name: log-z, namespace: shop, uid: z, creationTimestamp: "2030-01-01T00:00:00Z", annotations: {kybern.io/failed-before: "4"}, labels: {app: log, controller-revision-hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: log, uid: d, controller: true}]}, spec: {nodeName: n1}, status: {phase: Failed, conditions: []}}
    want:
      - replace:
          - - event: "Warning FailedDaemonPod: Found failed daemon pod shop/log-z on node n1, will try to kill it"
            - {delete: pods shop log-z}
            - {create: pods shop, object: {metadata: {annotations: {kybern.io/failed-before: "5"}}}}
