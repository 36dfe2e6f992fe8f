- name: a rollout and a rollback
  steps:
    - create Deployment web
    - set Deployment web: {image: v2}
    - set Deployment web: {image: v1}
- name: a broken version leaves the working pods
  steps:
    - create Deployment web
    - set Deployment web: {image: broken}
    - set Deployment web: {image: v3}
- name: a rollout without surge
  steps:
    - create Deployment web: {spec.strategy.rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
    - set Deployment web: {image: v2}
- name: Recreate waits for terminating pods
  steps:
    - create Deployment web: {replicas: 2, spec.strategy.type: Recreate}
    - set Pod web-*: {state: stuck}
    - set Deployment web: {image: v2}
    - set Pod web-* stuck: {state: null}
- name: a paused Deployment scales but does not roll out
  steps:
    - create Deployment web: {replicas: 1}
    - set Deployment web: {spec.paused: true, image: v2}
    - set Deployment web: {replicas: 2}
    - set Deployment web: {spec.paused: false}
- name: a stuck rollout is scaled in proportion
  steps:
    # Otherwise the old ReplicaSet grows and shrinks at once, and may or may not create a pod in between.
    - create Deployment web: {spec.strategy.rollingUpdate.maxUnavailable: 0}
    - set Deployment web: {image: broken}
    - set Deployment web: {replicas: 6}
    - set Deployment web: {replicas: 0}
- name: a rollout misses its deadline
  steps:
    - create Deployment web: {replicas: 1, image: broken, spec.progressDeadlineSeconds: 2}
    - await Deployment web ProgressDeadlineExceeded
- name: another notation of a quantity starts no rollout
  steps:
    - create Deployment web: {replicas: 1, pod.containers.0.resources.requests.memory: 1Gi}
    - set Deployment web: {pod.containers.0.resources.requests.memory: "1073741824"}
    - set Deployment web: {replicas: 2}
- name: old ReplicaSets beyond the limit are deleted
  steps:
    - create Deployment web: {replicas: 1, spec.revisionHistoryLimit: 0}
    - set Deployment web: {image: v2}
- name: a quota holds up a rollout
  steps:
    - create ResourceQuota quota: {spec.hard.pods: "2"}
    - create Deployment web: {replicas: 2}
    - set Deployment web: {image: v2}
    - delete ResourceQuota quota
- name: a rejected ReplicaSet is reported
  differs: Kybern also sets the condition Available
  slow: true
  steps:
    - create ResourceQuota quota: {spec.hard: {count/replicasets.apps: "0"}}
    - create Deployment web
- name: a ReplicaSet with another hash is adopted without a rollout
  steps:
    - create ReplicaSet web: {app: web, spec.template.metadata.labels.pod-template-hash: imported}
    - create Deployment web
- name: a deleted ReplicaSet is created again
  steps:
    - create Deployment web: {replicas: 1}
    - delete ReplicaSet web-*
- name: pods count as available after minReadySeconds
  steps:
    - create Deployment web: {replicas: 1, spec.minReadySeconds: 2}
    - await Deployment web NewReplicaSetAvailable
