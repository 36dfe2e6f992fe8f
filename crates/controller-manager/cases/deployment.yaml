controller: deployment-controller
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web, namespace: shop, uid: d, generation: 1, resourceVersion: "10", annotations: {deployment.kubernetes.io/revision: "2"}}
    spec:
      replicas: 4
      progressDeadlineSeconds: 600
      revisionHistoryLimit: 1
      strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}}
      selector: {matchLabels: {app: web}}
      template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: "web:2"}]}}
    status:
      observedGeneration: 1
      replicas: 4
      updatedReplicas: 4
      readyReplicas: 4
      availableReplicas: 4
      conditions:
        - {type: Available, status: "True", reason: MinimumReplicasAvailable, message: Deployment has minimum availability.}
        - {type: Progressing, status: "True", reason: NewReplicaSetAvailable, message: done}
  - apiVersion: apps/v1
    kind: ReplicaSet
    metadata:
      name: web-old
      namespace: shop
      uid: old
      generation: 2
      resourceVersion: "8"
      creationTimestamp: "2029-12-01T00:00:00Z"
      labels: {app: web, pod-template-hash: old}
      annotations: {deployment.kubernetes.io/revision: "1", deployment.kubernetes.io/desired-replicas: "4", deployment.kubernetes.io/max-replicas: "5"}
      ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: d, controller: true}]
    spec: {replicas: 0, selector: {matchLabels: {app: web, pod-template-hash: old}}, template: {metadata: {labels: {app: web, pod-template-hash: old}}, spec: {containers: [{name: c, image: "web:1"}]}}}
    status: {replicas: 0, observedGeneration: 2}
  - apiVersion: apps/v1
    kind: ReplicaSet
    metadata:
      name: web-new
      namespace: shop
      uid: new
      generation: 1
      resourceVersion: "9"
      creationTimestamp: "2029-12-02T00:00:00Z"
      labels: {app: web, pod-template-hash: new}
      annotations: {deployment.kubernetes.io/revision: "2", deployment.kubernetes.io/desired-replicas: "4", deployment.kubernetes.io/max-replicas: "5"}
      ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: d, controller: true}]
    spec: {replicas: 4, selector: {matchLabels: {app: web, pod-template-hash: new}}, template: {metadata: {labels: {app: web, pod-template-hash: new}}, spec: {containers: [{name: c, image: "web:2"}]}}}
    status: {replicas: 4, readyReplicas: 4, availableReplicas: 4, observedGeneration: 1}
cases:
  - name: a converged deployment is left alone
    key: shop/web
    want: []
  - name: a new template creates a ReplicaSet with the next revision, sized within maxSurge
    key: shop/web
    with: {Deployment web: {spec: {template: {spec: {containers: [{name: c, image: "web:3"}]}}}}}
    want:
      - create: replicasets.apps shop
        object:
          metadata:
            annotations: {deployment.kubernetes.io/revision: "3", deployment.kubernetes.io/desired-replicas: "4", deployment.kubernetes.io/max-replicas: "5"}
            ownerReferences: [{kind: Deployment, uid: d, controller: true}]
          spec: {replicas: 1, template: {metadata: {labels: {app: web}}, spec: {containers: [{image: "web:3"}]}}}
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-6b495cfb67 from 0 to 1"
      - patch: deployments.apps shop web /status
        with: {metadata: {resourceVersion: "10"}, status: {updatedReplicas: null, conditions: [{type: Available}, {type: Progressing, reason: NewReplicaSetCreated}]}}
      - patch: deployments.apps shop web /status
        with: {metadata: {annotations: {deployment.kubernetes.io/revision: "3"}}}
      - requeue: 600
  - name: a rollback reuses the old ReplicaSet with a new revision and records the previous one
    key: shop/web
    with: {Deployment web: {spec: {template: {spec: {containers: [{name: c, image: "web:1"}]}}}}}
    want:
      - patch: replicasets.apps shop web-old
        with: {metadata: {annotations: {deployment.kubernetes.io/revision: "3", deployment.kubernetes.io/revision-history: "1"}}}
      - patch: deployments.apps shop web /status
      - patch: deployments.apps shop web /status
        with: {metadata: {annotations: {deployment.kubernetes.io/revision: "3"}}}
  - name: old ReplicaSets scale down as far as availability allows, unhealthy pods first
    key: shop/web
    with:
      ReplicaSet web-new: {spec: {replicas: 2}, status: {replicas: 2, readyReplicas: 1, availableReplicas: 1}}
      ReplicaSet web-old: {spec: {replicas: 3}, status: {replicas: 3, readyReplicas: 3, availableReplicas: 3}}
      Deployment web: {status: {replicas: 5, updatedReplicas: 2, unavailableReplicas: 1, readyReplicas: 4, availableReplicas: 4, conditions: [{type: Available, status: "True", reason: MinimumReplicasAvailable}, {type: Progressing, status: "True", reason: ReplicaSetUpdated, lastUpdateTime: "2030-01-01T00:00:00Z"}]}}
    want:
      - patch: replicasets.apps shop web-old
        with: {spec: {replicas: 2}}
      - event: "Normal ScalingReplicaSet: Scaled down replica set web-old from 3 to 2"
      - requeue: 600
  - name: the deadline passes without progress
    key: shop/web
    at: 700
    with:
      ReplicaSet web-new: {status: {replicas: 4, readyReplicas: 3, availableReplicas: 3}}
      Deployment web: {status: {readyReplicas: 3, availableReplicas: 3, unavailableReplicas: 1, conditions: [{type: Available, status: "True", reason: MinimumReplicasAvailable}, {type: Progressing, status: "True", reason: ReplicaSetUpdated, lastUpdateTime: "2030-01-01T00:00:00Z"}]}}
    want:
      - patch: deployments.apps shop web /status
        with: {status: {conditions: [{type: Available}, {type: Progressing, status: "False", reason: ProgressDeadlineExceeded, message: 'ReplicaSet "web-new" has timed out progressing.'}]}}
  - name: scaling during a rollout is proportional
    key: shop/web
    with:
      Deployment web: {spec: {replicas: 8}}
      ReplicaSet web-new: {spec: {replicas: 2}, status: {replicas: 2, readyReplicas: 0, availableReplicas: 0}}
      ReplicaSet web-old: {spec: {replicas: 3}, status: {replicas: 3, readyReplicas: 3, availableReplicas: 3}}
    want:
      - patch: replicasets.apps shop web-old
        with: {spec: {replicas: 6}, metadata: {annotations: {deployment.kubernetes.io/desired-replicas: "8", deployment.kubernetes.io/max-replicas: "10"}}}
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-old from 3 to 6"
      - patch: replicasets.apps shop web-new
        with: {spec: {replicas: 4}}
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-new from 2 to 4"
      - patch: deployments.apps shop web /status
  - name: a paused deployment is scaled but does not roll out a new template
    key: shop/web
    with: {Deployment web: {spec: {paused: true, replicas: 5, template: {spec: {containers: [{name: c, image: "web:3"}]}}}}}
    want:
      - patch: replicasets.apps shop web-new
        with: {spec: {replicas: 5}}
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-new from 4 to 5"
      - patch: deployments.apps shop web /status
        with: {status: {conditions: [{type: Available}, {type: Progressing, status: Unknown, reason: DeploymentPaused}]}}
      # Three ReplicaSets are one more than the history limit allows.
      - batch:
          - delete: replicasets.apps shop web-old
  - name: Recreate first scales the old ReplicaSet to zero
    key: shop/web
    with:
      Deployment web: {spec: {strategy: {type: Recreate, rollingUpdate: null}}}
      ReplicaSet web-new: {spec: {replicas: 0}, status: {replicas: 0, readyReplicas: 0, availableReplicas: 0}}
      ReplicaSet web-old: {spec: {replicas: 4}, status: {replicas: 4, readyReplicas: 4, availableReplicas: 4}}
    want:
      - patch: replicasets.apps shop web-old
        with: {spec: {replicas: 0}}
      - event: "Normal ScalingReplicaSet: Scaled down replica set web-old from 4 to 0"
      - patch: deployments.apps shop web /status
  - name: Recreate waits for the last old pod
    key: shop/web
    with:
      Deployment web: {spec: {strategy: {type: Recreate, rollingUpdate: null}}, status: {replicas: null, updatedReplicas: null, readyReplicas: null, availableReplicas: null, conditions: [{type: Available, status: "False", reason: MinimumReplicasUnavailable}, {type: Progressing, status: "True", reason: NewReplicaSetCreated}]}}
      ReplicaSet web-new: {spec: {replicas: 0}, status: {replicas: 0, readyReplicas: 0, availableReplicas: 0}}
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z", labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-old, uid: old, controller: true}]}, spec: {nodeName: node-a}, status: {phase: Running}}
    want: []
  - name: ReplicaSets beyond the history limit are deleted once the rollout is complete
    key: shop/web
    objects:
      - apiVersion: apps/v1
        kind: ReplicaSet
        metadata: {name: web-older, namespace: shop, uid: older, generation: 1, creationTimestamp: "2029-11-01T00:00:00Z", labels: {app: web}, annotations: {deployment.kubernetes.io/revision: "0"}, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: d, controller: true}]}
        spec: {replicas: 0, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: "web:0"}]}}}
        status: {replicas: 0, observedGeneration: 1}
    want: [{batch: [{delete: replicasets.apps shop web-older, uid: older}]}]
  - name: an unrelated ReplicaSet with the same name counts as a collision
    key: other/api
    objects:
      - {apiVersion: apps/v1, kind: Deployment, metadata: {name: api, namespace: other, uid: o, resourceVersion: "3"}, spec: {replicas: 1, selector: {matchLabels: {app: api}}, template: {metadata: {labels: {app: api}}, spec: {containers: [{name: c, image: a}]}}}}
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: api-7966b64447, namespace: other, uid: x, labels: {app: else}}, spec: {selector: {matchLabels: {app: else}}}}
    want: [{patch: deployments.apps other api /status, with: {status: {collisionCount: 1}}}]
  - name: maxSurge rounds up and maxUnavailable rounds down
    key: shop/web
    with:
      Deployment web: {spec: {replicas: 3, strategy: {rollingUpdate: {maxSurge: 34%, maxUnavailable: 34%}}, template: {spec: {containers: [{name: c, image: "web:3"}]}}}}
      ReplicaSet web-new: {metadata: {annotations: {deployment.kubernetes.io/desired-replicas: "3", deployment.kubernetes.io/max-replicas: "5"}}, spec: {replicas: 3}, status: {replicas: 3, readyReplicas: 3, availableReplicas: 3}}
    want:
      - create: replicasets.apps shop
        object: {metadata: {annotations: {deployment.kubernetes.io/max-replicas: "5"}}, spec: {replicas: 2}}
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-6b495cfb67 from 0 to 2"
      - patch: deployments.apps shop web /status
      - patch: deployments.apps shop web /status
      - requeue: 600
  - name: pods that a ReplicaSet is about to delete do not count as available
    key: shop/web
    with:
      ReplicaSet web-new: {spec: {replicas: 2}, status: {replicas: 2, readyReplicas: 2, availableReplicas: 2}}
      ReplicaSet web-old: {spec: {replicas: 3}, status: {replicas: 4, readyReplicas: 4, availableReplicas: 4}}
      Deployment web: {status: {replicas: 6, updatedReplicas: 2, unavailableReplicas: null, readyReplicas: 6, availableReplicas: 6, conditions: [{type: Available, status: "True", reason: MinimumReplicasAvailable}, {type: Progressing, status: "True", reason: ReplicaSetUpdated, lastUpdateTime: "2030-01-01T00:00:00Z"}]}}
    want:
      - patch: replicasets.apps shop web-old
        with: {spec: {replicas: 1}}
      - event: "Normal ScalingReplicaSet: Scaled down replica set web-old from 3 to 1"
      - requeue: 600
  - name: Recreate creates the new ReplicaSet only when the old pods are gone
    key: shop/web
    with:
      Deployment web: {spec: {strategy: {type: Recreate, rollingUpdate: null}, template: {spec: {containers: [{name: c, image: "web:3"}]}}}}
    want:
      - patch: replicasets.apps shop web-new
        with: {spec: {replicas: 0}}
      - event: "Normal ScalingReplicaSet: Scaled down replica set web-new from 4 to 0"
      - patch: deployments.apps shop web /status
        with: {status: {updatedReplicas: null}}
  - name: Recreate creates the new ReplicaSet at full size
    key: shop/web
    with:
      Deployment web: {spec: {strategy: {type: Recreate, rollingUpdate: null}, template: {spec: {containers: [{name: c, image: "web:3"}]}}}}
      ReplicaSet web-new: {spec: {replicas: 0}, status: {replicas: 0, readyReplicas: null, availableReplicas: null}}
    want:
      - {create: replicasets.apps shop, object: {spec: {replicas: 4}}}
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-6b495cfb67 from 0 to 4"
      - patch: deployments.apps shop web /status
      - patch: deployments.apps shop web /status
      - requeue: 600
  - name: a failed ReplicaSet creation sets a condition and is retried
    key: shop/web
    failure: "exceeded quota"
    with: {Deployment web: {spec: {template: {spec: {containers: [{name: c, image: "web:3"}]}}}}}
    want:
      - patch: deployments.apps shop web /status
        with: {status: {conditions: [{type: Available}, {type: Progressing, status: "False", reason: ReplicaSetCreateError, message: 'Failed to create new replica set "web-6b495cfb67": exceeded quota'}]}}
      - create: replicasets.apps shop
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-6b495cfb67 from 0 to 1"
      - patch: deployments.apps shop web /status
        with: {metadata: {annotations: {deployment.kubernetes.io/revision: "3"}}}
      - requeue: 600
  - name: without a progress deadline there is no Progressing condition
    key: shop/web
    with: {Deployment web: {spec: {progressDeadlineSeconds: 2147483647}}}
    want: [{patch: deployments.apps shop web /status, with: {status: {conditions: [{type: Available}]}}}]
  - name: a resumed rollout has a deadline again
    key: shop/web
    at: 10
    with:
      ReplicaSet web-new: {spec: {replicas: 4}, status: {replicas: 4, readyReplicas: 3, availableReplicas: 3}}
      Deployment web: {status: {readyReplicas: 3, availableReplicas: 3, unavailableReplicas: 1, conditions: [{type: Available, status: "True", reason: MinimumReplicasAvailable}, {type: Progressing, status: Unknown, reason: DeploymentResumed, lastUpdateTime: "2030-01-01T00:00:00Z"}]}}
    want: [{requeue: 590}]
  - name: very large numbers do not overflow
    key: shop/web
    with: {Deployment web: {spec: {replicas: 2147483647, strategy: {rollingUpdate: {maxSurge: 100%, maxUnavailable: 2147483647}}}}}
    want:
      - patch: replicasets.apps shop web-new
        with: {spec: {replicas: 2147483647}, metadata: {annotations: {deployment.kubernetes.io/max-replicas: "2147483647"}}}
      - event: "Normal ScalingReplicaSet: Scaled up replica set web-new from 4 to 2147483647"
  - name: terminating pods are summed if every ReplicaSet reports them
    key: shop/web
    with:
      ReplicaSet web-new: {status: {terminatingReplicas: 1}}
      ReplicaSet web-old: {status: {terminatingReplicas: 2}}
    want: [{patch: deployments.apps shop web /status, with: {metadata: {resourceVersion: "10"}, status: {terminatingReplicas: 3}}}]
  - name: pausing keeps ProgressDeadlineExceeded
    key: shop/web
    with:
      ReplicaSet web-new: {status: {readyReplicas: 3, availableReplicas: 3}}
      Deployment web: {spec: {paused: true}, status: {readyReplicas: 3, availableReplicas: 3, unavailableReplicas: 1, conditions: [{type: Available, status: "True", reason: MinimumReplicasAvailable}, {type: Progressing, status: "False", reason: ProgressDeadlineExceeded}]}}
    want: []
  - name: the condition that changed last comes last
    key: shop/web
    with: {ReplicaSet web-new: {status: {readyReplicas: 1, availableReplicas: 1}}}
    want:
      - patch: deployments.apps shop web /status
        with: {status: {conditions: [{type: Progressing}, {type: Available, status: "False"}]}}
  - name: a rollback to revision 0 restores the previous template and annotations
    key: shop/web
    with:
      Deployment web: {metadata: {annotations: {deprecated.deployment.rollback.to: "0", added: "2"}}}
      ReplicaSet web-new: {metadata: {annotations: {added: "2"}}}
      ReplicaSet web-old: {metadata: {annotations: {restored: "1"}}}
    want:
      - patch: deployments.apps shop web
        with:
          metadata: {resourceVersion: "10", annotations: {deprecated.deployment.rollback.to: null, added: null, restored: "1"}}
          spec: {template: {spec: {containers: [{image: "web:1"}]}}}
      - event: 'Normal DeploymentRollback: Rolled back deployment "web" to revision 1'
  - name: a rollback to the current revision only removes the annotation
    key: shop/web
    with:
      Deployment web: {metadata: {annotations: {deprecated.deployment.rollback.to: "2"}}}
    want:
      - {patch: deployments.apps shop web, with: {metadata: {annotations: {deprecated.deployment.rollback.to: null}}}}
      - event: 'Warning DeploymentRollbackTemplateUnchanged: The rollback revision contains the same template as current deployment "web"'
  - name: a rollback to an unknown revision is given up
    key: shop/web
    with:
      Deployment web: {metadata: {annotations: {deprecated.deployment.rollback.to: "7"}}}
    want:
      - {patch: deployments.apps shop web, with: {metadata: {annotations: {deprecated.deployment.rollback.to: null}}}}
      - event: "Warning DeploymentRollbackRevisionNotFound: Unable to find the revision to rollback to."
  - name: a rollback without a previous revision is given up
    key: shop/web
    with:
      Deployment web: {metadata: {annotations: {deprecated.deployment.rollback.to: "0"}}}
    without: [ReplicaSet web-old]
    want:
      - {patch: deployments.apps shop web, with: {metadata: {annotations: {deprecated.deployment.rollback.to: null}}}}
      - event: "Warning DeploymentRollbackRevisionNotFound: Unable to find last revision."
  - name: a rollback annotation that is not a number is ignored
    key: shop/web
    with:
      Deployment web: {metadata: {annotations: {deprecated.deployment.rollback.to: "last"}}}
    want: []
  - name: another notation of a quantity starts no rollout
    key: shop/web
    with:
      Deployment web: {spec: {template: {spec: {containers: [{name: c, image: "web:2", resources: {requests: {memory: "1073741824"}}}]}}}}
      ReplicaSet web-new: {spec: {template: {spec: {containers: [{name: c, image: "web:2", resources: {requests: {memory: 1Gi}}}]}}}}
    want: []
