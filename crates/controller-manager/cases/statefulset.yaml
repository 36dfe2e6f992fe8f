controller: statefulset-controller
objects:
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: web, namespace: shop, uid: s, generation: 1, resourceVersion: "10"}
    spec:
      replicas: 3
      serviceName: web
      podManagementPolicy: OrderedReady
      revisionHistoryLimit: 10
      updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0, maxUnavailable: 1}}
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: "web:2"}]}}
    status: {observedGeneration: 1, replicas: 3, readyReplicas: 3, availableReplicas: 3, currentReplicas: 3, updatedReplicas: 3, currentRevision: web-new, updateRevision: web-new, collisionCount: 0}
  - apiVersion: apps/v1
    kind: ControllerRevision
    metadata: {name: web-old, namespace: shop, uid: web-old, resourceVersion: "11", labels: {app: web, controller.kubernetes.io/hash: old}, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: web, uid: s, controller: true}]}
    revision: 1
    data: {spec: {template: {$patch: replace, metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: "web:1"}]}}}}
  - apiVersion: apps/v1
    kind: ControllerRevision
    metadata: {name: web-new, namespace: shop, uid: web-new, resourceVersion: "12", labels: {app: web, controller.kubernetes.io/hash: new}, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: web, uid: s, controller: true}]}
    revision: 2
    data: {spec: {template: {$patch: replace, metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: "web:2"}]}}}}
  - apiVersion: v1
    kind: Pod
    metadata:
      name: web-0
      namespace: shop
      uid: p0
      resourceVersion: "20"
      labels: {app: web, statefulset.kubernetes.io/pod-name: web-0, apps.kubernetes.io/pod-index: "0", controller-revision-hash: web-new}
      ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: web, uid: s, controller: true}]
    spec: {nodeName: n1}
    status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}
  - apiVersion: v1
    kind: Pod
    metadata:
      name: web-1
      namespace: shop
      uid: p1
      resourceVersion: "21"
      labels: {app: web, statefulset.kubernetes.io/pod-name: web-1, apps.kubernetes.io/pod-index: "1", controller-revision-hash: web-new}
      ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: web, uid: s, controller: true}]
    spec: {nodeName: n1}
    status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}
  - apiVersion: v1
    kind: Pod
    metadata:
      name: web-2
      namespace: shop
      uid: p2
      resourceVersion: "22"
      labels: {app: web, statefulset.kubernetes.io/pod-name: web-2, apps.kubernetes.io/pod-index: "2", controller-revision-hash: web-new}
      ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: web, uid: s, controller: true}]
    spec: {nodeName: n1}
    status: {phase: Running, conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}
cases:
  - name: a converged set is left alone
    key: shop/web
    want: []
  - name: first the template is kept
    key: shop/web
    without: [ControllerRevision web-old, ControllerRevision web-new, Pod web-0, Pod web-1, Pod web-2]
    with: {StatefulSet web: {metadata: {annotations: {kubernetes.io/change-cause: "because"}}}}
    want:
      - create: controllerrevisions.apps shop
        object:
          metadata:
            annotations: {kubernetes.io/change-cause: because}
            labels: {app: web}
            ownerReferences: [{kind: StatefulSet, name: web, uid: s, controller: true}]
          revision: 1
          data: {spec: {template: {$patch: replace, metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: "web:2"}]}}}}
      - requeue: 0
  - name: a new template is kept under the next number
    key: shop/web
    with: {StatefulSet web: {spec: {template: {spec: {containers: [{name: c, image: "web:3"}]}}}}}
    want: [{create: controllerrevisions.apps shop, object: {revision: 3}}, {requeue: 0}]
  - name: a template that comes back is numbered anew
    key: shop/web
    with: {StatefulSet web: {spec: {template: {spec: {containers: [{name: c, image: "web:1"}]}}}}}
    want: [{patch: controllerrevisions.apps shop web-old, with: {metadata: {resourceVersion: "11"}, revision: 3}}, {requeue: 0}]
  - name: a revision's name that is taken by another counts as a collision
    key: other/api
    objects:
      - {apiVersion: apps/v1, kind: StatefulSet, metadata: {name: api, namespace: other, uid: o, resourceVersion: "3"}, spec: {replicas: 1, selector: {matchLabels: {app: api}}, template: {metadata: {labels: {app: api}}, spec: {containers: [{name: c, image: a}]}}}}
      - {apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: api-7887b9d6f8, namespace: other, uid: x, labels: {app: else}}, revision: 1, data: {}}
    want: [{patch: statefulsets.apps other api /status, with: {metadata: {resourceVersion: "3"}, status: {collisionCount: 1}}}, {requeue: 0}]
  - name: pods are made one after the other, with their identity
    key: shop/web
    without: [Pod web-0, Pod web-1, Pod web-2]
    want:
      - patch: statefulsets.apps shop web /status
        with: {metadata: {resourceVersion: "10"}, status: {replicas: 0, availableReplicas: 0}}
      - batch:
          - create: pods shop
            object:
              metadata:
                name: web-0
                labels: {app: web, statefulset.kubernetes.io/pod-name: web-0, apps.kubernetes.io/pod-index: "0", controller-revision-hash: web-new}
                ownerReferences: [{kind: StatefulSet, name: web, uid: s, controller: true, blockOwnerDeletion: true}]
              spec: {hostname: web-0, subdomain: web}
  - name: the next pod waits until the one before is ready
    key: shop/web
    without: [Pod web-1, Pod web-2]
    with: {Pod web-0: {status: {conditions: []}}}
    want: [{patch: statefulsets.apps shop web /status}]
  - name: a hole is filled before anything else happens
    key: shop/web
    without: [Pod web-1]
    with: {StatefulSet web: {spec: {replicas: 2}}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: pods shop, object: {metadata: {name: web-1}}}]
  - name: in parallel all missing pods are made at once
    key: shop/web
    without: [Pod web-0, Pod web-2]
    with: {StatefulSet web: {spec: {podManagementPolicy: Parallel}}, Pod web-1: {status: {conditions: []}}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: pods shop, object: {metadata: {name: web-0}}}, {create: pods shop, object: {metadata: {name: web-2}}}]
  - name: ordinals begin where the set says
    key: shop/web
    with: {StatefulSet web: {spec: {replicas: 2, ordinals: {start: 2}}}}
    want:
      - batch: [{create: pods shop, object: {metadata: {name: web-3}}}]
  - name: the last pod goes first, one at a time
    key: shop/web
    with: {StatefulSet web: {spec: {replicas: 1}}}
    want: [{delete: pods shop web-2, uid: p2}]
  - name: nothing goes while a pod that stays is unwell
    key: shop/web
    with: {StatefulSet web: {spec: {replicas: 1}}, Pod web-0: {status: {conditions: []}}}
    want: [{patch: statefulsets.apps shop web /status}]
  - name: nor while a lower one of those that go is unwell
    key: shop/web
    with: {StatefulSet web: {spec: {replicas: 1}}, Pod web-1: {status: {conditions: []}}, Pod web-2: {status: {conditions: []}}}
    want: [{patch: statefulsets.apps shop web /status}]
  - name: in parallel they all go at once
    key: shop/web
    with: {StatefulSet web: {spec: {replicas: 0, podManagementPolicy: Parallel}}}
    want: [{batch: [{delete: pods shop web-2}, {delete: pods shop web-1}, {delete: pods shop web-0}]}]
  - name: a pod that ended is deleted, however it ended
    key: shop/web
    with: {Pod web-1: {status: {phase: Succeeded}}}
    want:
      - patch: statefulsets.apps shop web /status
      - {delete: pods shop web-1, uid: p1}
  - name: one that failed early is replaced with care
    key: shop/web
    with: {Pod web-1: {status: {phase: Failed}}}
    want:
      - patch: statefulsets.apps shop web /status
      - {replace: [[{delete: pods shop web-1, uid: p1}]]}
  - name: unless it was of another template
    key: shop/web
    with: {Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}, status: {phase: Failed}}}
    want:
      - patch: statefulsets.apps shop web /status
      - {delete: pods shop web-1, uid: p1}
  - name: its successor waits until it is gone
    key: shop/web
    with: {Pod web-1: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}, status: {phase: Succeeded, conditions: []}}}
    want: [{patch: statefulsets.apps shop web /status}]
  - name: an update begins with the highest ordinal
    key: shop/web
    with:
      StatefulSet web: {status: {updatedReplicas: null, currentRevision: web-old}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-2: {metadata: {labels: {controller-revision-hash: web-old}}}
    want: [{batch: [{delete: pods shop web-2}]}]
  - name: it does not go below the partition
    key: shop/web
    with:
      StatefulSet web: {spec: {updateStrategy: {rollingUpdate: {partition: 2}}}, status: {updatedReplicas: 1, currentReplicas: 2, currentRevision: web-old}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}}
    want: []
  - name: a pod below the partition comes back at its revision
    key: shop/web
    without: [Pod web-0]
    with:
      StatefulSet web: {spec: {updateStrategy: {rollingUpdate: {partition: 2}}}, status: {currentRevision: web-old}}
      Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}}
    want:
      - patch: statefulsets.apps shop web /status
        with: {status: {currentReplicas: 1, updatedReplicas: 1}}
      - batch: [{create: pods shop, object: {metadata: {name: web-0, labels: {controller-revision-hash: web-old}}, spec: {containers: [{image: "web:1"}]}}}]
  - name: one at or above it comes back at the new one
    key: shop/web
    without: [Pod web-2]
    with:
      StatefulSet web: {spec: {updateStrategy: {rollingUpdate: {partition: 2}}}, status: {currentRevision: web-old}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: pods shop, object: {metadata: {name: web-2, labels: {controller-revision-hash: web-new}}, spec: {containers: [{image: "web:2"}]}}}]
  - name: without parameters, pods that are left of the old revision say how far it reaches
    key: shop/web
    without: [Pod web-2]
    with:
      StatefulSet web: {spec: {updateStrategy: {rollingUpdate: null}}, status: {currentRevision: web-old}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: pods shop, object: {metadata: {name: web-2, labels: {controller-revision-hash: web-new}}}}]
  - name: several may be missing where that is allowed; shares round down, to one at least
    key: shop/web
    with:
      StatefulSet web: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 70%}}}, status: {updatedReplicas: null, currentRevision: web-old}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-2: {metadata: {labels: {controller-revision-hash: web-old}}}
    want: [{batch: [{delete: pods shop web-2}, {delete: pods shop web-1}]}]
  - name: in order, an update waits for an unready pod, also one that a bad template made
    key: shop/web
    with:
      StatefulSet web: {status: {currentRevision: web-old}}
      Pod web-2: {metadata: {labels: {controller-revision-hash: web-old}}, status: {conditions: []}}
    want: [{patch: statefulsets.apps shop web /status}]
  - name: in parallel, what a bad template made is replaced, and nothing else is taken down for it
    key: shop/web
    with:
      StatefulSet web: {spec: {podManagementPolicy: Parallel}, status: {currentRevision: web-old}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
      Pod web-1: {metadata: {labels: {controller-revision-hash: web-old}}, status: {conditions: []}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{delete: pods shop web-1}]
  - name: OnDelete replaces nothing by itself
    key: shop/web
    with:
      StatefulSet web: {spec: {updateStrategy: {type: OnDelete, rollingUpdate: null}}, status: {updatedReplicas: 2, currentReplicas: 1, currentRevision: web-old}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
    want: []
  - name: but what is deleted comes back new
    key: shop/web
    without: [Pod web-0]
    with: {StatefulSet web: {spec: {updateStrategy: {type: OnDelete, rollingUpdate: null}}, status: {currentRevision: web-old}}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: pods shop, object: {metadata: {name: web-0, labels: {controller-revision-hash: web-new}}}}]
  - name: a finished update makes the new revision the current one
    key: shop/web
    with: {StatefulSet web: {status: {currentReplicas: null, currentRevision: web-old}}}
    want: [{patch: statefulsets.apps shop web /status, with: {status: {currentRevision: web-new, currentReplicas: 3}}}]
  - name: a pod that is ready for too short a time holds the next one up, and the set comes back then
    key: shop/web
    at: 5
    without: [Pod web-2]
    with:
      StatefulSet web: {spec: {minReadySeconds: 30}}
      Pod web-1: {status: {conditions: [{type: Ready, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}
    want:
      - patch: statefulsets.apps shop web /status
        with: {status: {replicas: 2, readyReplicas: 2, availableReplicas: 1}}
      - requeue: 25
  - name: claims are made before their pod
    key: shop/web
    without: [Pod web-0, Pod web-1, Pod web-2]
    with: {StatefulSet web: {spec: {volumeClaimTemplates: [{metadata: {name: data, labels: {tier: db}}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch:
          - create: persistentvolumeclaims shop
            object:
              metadata: {name: data-web-0, labels: {app: web, tier: db}}
              spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
      - batch:
          - create: pods shop
            object: {metadata: {name: web-0}, spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data-web-0}}]}}
  - name: a claim that is there is used again
    key: shop/web
    without: [Pod web-2]
    with: {StatefulSet web: {spec: {volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}}
    objects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-web-2, namespace: shop, uid: c2}, spec: {}}]
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: pods shop, object: {metadata: {name: web-2}}}]
  - name: a claim on its way out keeps the pod waiting
    key: shop/web
    without: [Pod web-2]
    with: {StatefulSet web: {spec: {volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}}
    objects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-web-2, namespace: shop, uid: c2, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {}}]
    want:
      - patch: statefulsets.apps shop web /status
      - event: "Warning FailedCreate: create Pod web-2 in StatefulSet web failed error: pvc data-web-2 is being deleted"
  - name: a missing claim of a pending pod is made again
    key: shop/web
    with:
      StatefulSet web: {spec: {volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}
      Pod web-0: {status: {phase: Pending, conditions: []}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: persistentvolumeclaims shop, object: {metadata: {name: data-web-0}}}]
  - name: claims that shall go with the set belong to it from the start
    key: shop/web
    without: [Pod web-0, Pod web-1, Pod web-2]
    with: {StatefulSet web: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Retain}, volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}}
    want:
      - patch: statefulsets.apps shop web /status
      - batch: [{create: persistentvolumeclaims shop, object: {metadata: {name: data-web-0, ownerReferences: [{kind: StatefulSet, uid: s, controller: true, blockOwnerDeletion: true}]}}}]
      - batch: [{create: pods shop}]
  - name: a changed policy hands claims over
    key: shop/web
    with: {StatefulSet web: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}, volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}}
    objects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-web-0, namespace: shop, uid: c0, resourceVersion: "30", ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: web, uid: s, controller: true}]}, spec: {}}]
    want: [{batch: [{patch: persistentvolumeclaims shop data-web-0, with: {metadata: {ownerReferences: [], resourceVersion: "30"}}}]}]
  - name: a claim that shall go with its pod belongs to it before the pod is deleted
    key: shop/web
    with: {StatefulSet web: {spec: {replicas: 2, persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}, volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}}
    objects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-web-2, namespace: shop, uid: c2, resourceVersion: "30", ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: web, uid: s, controller: true}]}, spec: {}}]
    want:
      - batch: [{patch: persistentvolumeclaims shop data-web-2, with: {metadata: {ownerReferences: [{kind: Pod, name: web-2, uid: p2, controller: true}]}}}]
      - {delete: pods shop web-2}
  - name: a claim of an earlier pod of that name is waited for
    key: shop/web
    without: [Pod web-2]
    with: {StatefulSet web: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Delete}, volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}}
    objects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-web-2, namespace: shop, uid: c2, ownerReferences: [{apiVersion: v1, kind: Pod, name: web-2, uid: gone, controller: true}]}, spec: {}}]
    want:
      - patch: statefulsets.apps shop web /status
      - event: "Warning FailedCreate: create Pod web-2 in StatefulSet web failed error: pvc data-web-2 is being deleted"
  - name: somebody else's claim stays somebody else's
    key: shop/web
    with: {StatefulSet web: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}, volumeClaimTemplates: [{metadata: {name: data}, spec: {}}]}}}
    objects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-web-0, namespace: shop, uid: c0, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: x, uid: x, controller: true}]}, spec: {}}]
    want: []
  - name: a pod whose labels lost its identity gets them back
    key: shop/web
    with: {Pod web-1: {metadata: {labels: {apps.kubernetes.io/pod-index: null}}}}
    want: [{patch: pods shop web-1, with: {metadata: {labels: {statefulset.kubernetes.io/pod-name: web-1, apps.kubernetes.io/pod-index: "1"}, resourceVersion: "21"}}}]
  - name: a foreign pod of the name is told about and not touched
    key: shop/web
    without: [Pod web-2]
    objects: [{kind: Pod, metadata: {name: web-2, namespace: shop, uid: f, labels: {app: else}}, spec: {}}]
    want:
      - patch: statefulsets.apps shop web /status
      - event: 'Warning FailedCreate: create Pod web-2 in StatefulSet web failed error: pods "web-2" already exists'
  - name: orphans of the name are adopted, other matching pods are not
    key: shop/web
    without: [Pod web-2]
    objects:
      - {kind: Pod, metadata: {name: web-2, namespace: shop, uid: f, resourceVersion: "31", labels: {app: web}}, spec: {}}
      - {kind: Pod, metadata: {name: other, namespace: shop, uid: g, labels: {app: web}}, spec: {}}
    want:
      - require-alive: statefulsets.apps shop web s
      - patch: pods shop web-2
        with: {metadata: {ownerReferences: [{kind: StatefulSet, uid: s, controller: true}]}}
  - name: history beyond the limit goes, unless a pod or the current revision needs it
    key: shop/web
    with: {StatefulSet web: {spec: {revisionHistoryLimit: 0}}}
    want: [{delete: controllerrevisions.apps shop web-old}]
  - name: a revision that a pod has stays
    key: shop/web
    with:
      StatefulSet web: {spec: {revisionHistoryLimit: 0, updateStrategy: {type: OnDelete, rollingUpdate: null}}, status: {updatedReplicas: 2}}
      Pod web-0: {metadata: {labels: {controller-revision-hash: web-old}}}
    want: [{patch: statefulsets.apps shop web /status, with: {status: {currentReplicas: 2}}}]
  - name: a set that is being deleted only reports
    key: shop/web
    without: [Pod web-2]
    with: {StatefulSet web: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: [{patch: statefulsets.apps shop web /status}]
  - name: numbers without bounds cost no more than others
    key: shop/web
    with: {StatefulSet web: {spec: {replicas: 2147483647, ordinals: {start: 2147483647}, updateStrategy: {rollingUpdate: {partition: 2147483647, maxUnavailable: 100%}}}}}
    want: [{batch: [{create: pods shop, object: {metadata: {name: web-2147483647}}}]}]
