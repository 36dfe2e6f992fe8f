# The template of the generated scenarios. A seed replaces each `$oneOf` with one of its choices.
parts:
  - &replicas {$oneOf: [0, 1, 2, 3, 4]}
  - &size {$oneOf: [2, 3]}
  - &image {$oneOf: [v1, v2, v3, broken]}
  - &cascade {propagationPolicy: {$oneOf: [Background, Foreground, Orphan]}}
  - &trouble
    $oneOf:
      - {state: broken}
      - {state: stuck}
      - {finalizers: [example.com/hold]}
      # An unready pod is deleted first, so the result does not depend on a random choice.
      - {state: broken, deny: DELETE}
  - &surroundings
    $oneOf:
      - []
      - []
      - create ResourceQuota quota: {spec.hard.pods: {$oneOf: ["1", "3"]}}
      - create PodDisruptionBudget app: {spec.minAvailable: 2}
      - - create ConfigMap other
        - and create Pod foreign: {app: app, owners: [$controller ConfigMap other]}
  - &node-loss
    - create Node spare
    - $oneOf:
        - set Node n1: {spec.taints: [{key: lost, effect: NoExecute}]}
        - set Node n1: {state: silent, spec.taints: [{key: lost, effect: NoExecute}]}
  - &deployment-step
    $oneOf:
      - set Deployment app: {image: *image}
      - set Deployment app: {image: broken}
      - set Deployment app: {replicas: *replicas}
      - set Deployment app: {spec.paused: true}
      - evict Pod app-*
  - &replicaset-step
    $oneOf:
      - set ReplicaSet app: {replicas: *replicas}
      - set Pod app-* Running: {state: {$oneOf: [exit-0, exit-1]}}
      - set Pod app-*: {app: other}
      - evict Pod app-*
  - &statefulset-step
    $oneOf:
      - set StatefulSet app: {image: *image}
      - set StatefulSet app: {replicas: *replicas}
      - set Pod app-0: *trouble
      - set Pod app-1: {state: {$oneOf: [stuck, exit-1]}}
      - evict Pod app-1
  - &retention {whenDeleted: {$oneOf: [Retain, Delete]}, whenScaled: {$oneOf: [Retain, Delete]}}
  - &claims-step
    $oneOf:
      - set StatefulSet app: {replicas: *replicas}
      - set StatefulSet app: {replicas: 1}
      - set StatefulSet app: {retention: *retention}
      - set PersistentVolumeClaim data-app-1: {owners: [{$oneOf: [$owner ConfigMap other, $controller ConfigMap other]}]}
      - set Pod app-1: {state: {$oneOf: [broken, stuck]}}
      - delete Pod app-0
  - &job-step
    $oneOf:
      - set Pod app-* Running: {state: {$oneOf: [exit-0, exit-0, exit-1]}}
      - set Pod app-* Running: {state: {$oneOf: [exit-0, exit-1, broken]}}
      - set Job app: {spec.parallelism: *replicas}
      - set Job app: {spec.suspend: true}
      - evict Pod app-* Running
  - &owned
    finalizers: {$oneOf: [[], [], [example.com/hold], [orphan], [foregroundDeletion]]}
    deny: {$oneOf: [none, none, none, DELETE]}

scenario:
  $oneOf:
    - name: Deployment
      steps:
        - *surroundings
        - create Deployment app:
            replicas: *size
            spec.revisionHistoryLimit: {$oneOf: [0, 10]}
            spec.strategy:
              $oneOf:
                - {}
                - {type: Recreate}
                - {rollingUpdate: {maxSurge: 0, maxUnavailable: {$oneOf: [1, 2]}}}
                - {rollingUpdate: {maxSurge: {$oneOf: [1, 100%]}, maxUnavailable: {$oneOf: [0, 50%]}}}
        - *deployment-step
        - *deployment-step
        - $oneOf: [*deployment-step, *node-loss, {delete Deployment app: *cascade}]
    - name: ReplicaSet
      steps:
        - *surroundings
        - create ReplicaSet app: {replicas: *size}
        - *replicaset-step
        - set Pod app-* Running: *trouble
        - $oneOf: [{set ReplicaSet app: {replicas: 0}}, *node-loss, {delete ReplicaSet app: *cascade}]
    - name: StatefulSet
      steps:
        - *surroundings
        - create StatefulSet app:
            replicas: *size
            # Since 1.34, Kubernetes has changed how a Parallel set with a rollingUpdate block replaces unready pods.
            spec.updateStrategy:
              $oneOf: [{}, {type: OnDelete}, {rollingUpdate: {partition: 1}}, {rollingUpdate: {maxUnavailable: 2}}]
        - *statefulset-step
        - *statefulset-step
        - $oneOf: [*statefulset-step, *node-loss, {delete StatefulSet app: *cascade}]
    - name: StatefulSet with claims
      steps:
        - create ConfigMap other
        - and create StatefulSet app:
            replicas: 2
            retention: *retention
            pod.nodeName: $id-n1
            spec.podManagementPolicy: {$oneOf: [OrderedReady, Parallel]}
            spec.volumeClaimTemplates:
              - metadata: {name: data}
                spec: {storageClassName: none, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
        - *claims-step
        - *claims-step
        - $oneOf: [*claims-step, {delete StatefulSet app: *cascade}]
    - name: DaemonSet
      nodes: 2
      steps:
        - create DaemonSet app:
            spec.updateStrategy:
              $oneOf: [{}, {type: OnDelete}, {rollingUpdate: {maxUnavailable: 100%}}, {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}]
        - $oneOf:
            - *node-loss
            - set Node n1: {spec.unschedulable: true}
            - set Pod app-*: {state: {$oneOf: [broken, exit-1]}}
            - set Pod app-*: {state: broken, deny: DELETE}
            - create ResourceQuota quota: {spec.hard.pods: "2"}
        - set DaemonSet app: {image: *image}
        - $oneOf: [{set DaemonSet app: {image: *image}}, create Node n3, {delete DaemonSet app: *cascade}]
    - name: Job
      steps:
        - *surroundings
        - create Job app:
            spec.parallelism: 2
            spec.completions: {$oneOf: [null, 2, 3]}
            spec.backoffLimit: {$oneOf: [0, 1, 6]}
            spec.podReplacementPolicy: {$oneOf: [Failed, TerminatingOrFailed]}
        - *job-step
        - *job-step
        - $oneOf: [*job-step, *node-loss, {delete Job app: *cascade}]
    - name: owners
      nodes: 0
      steps:
        - create ConfigMap a
        - $oneOf:
            - &one-owner
              - and create ConfigMap b:
                  <<: *owned
                  owners: {$oneOf: [[], [$owner ConfigMap a], [$controller ConfigMap a]]}
              - and create ConfigMap c: {<<: *owned, owners: [{$oneOf: [$owner ConfigMap a, $owner ConfigMap b]}]}
            - *one-owner
            # If a owned b too, c's remaining owners would depend on whether the collector visits b or c first.
            - - and create ConfigMap b: *owned
              - and create ConfigMap c: {<<: *owned, owners: [$owner ConfigMap a, $owner ConfigMap b]}
        - and create Secret d: {<<: *owned, owners: [{$oneOf: [$owner ConfigMap b, $owner ConfigMap c]}]}
        - delete ConfigMap a: *cascade
        - $oneOf: [{delete ConfigMap b: *cascade}, {delete ConfigMap c: *cascade}, {set ConfigMap b: {deny: null}}]
