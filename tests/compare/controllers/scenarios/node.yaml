- name: a lost node loses its pods although one is protected
  slow: true
  steps:
    - create Pod a:
        deny: DELETE
        spec.tolerations: &brief [{operator: Exists, effect: NoExecute, tolerationSeconds: 1}]
    - create Pod b: {spec.tolerations: *brief}
    - create Pod patient
    - set Node n1: {state: silent}
    - await Pod b terminating
    - set Node n1: {spec.taints.9: {key: node.kubernetes.io/out-of-service, effect: NoSchedule}}
- name: a node that is being deleted is still monitored
  slow: true
  steps:
    - create Pod a: {spec.tolerations: *brief}
    - set Node n1: {finalizers: [example.com/hold]}
    - delete Node n1
    - set Node n1: {state: silent}
    - await Pod a terminating
- name: heartbeats in the status keep a node ready
  slow: true
  steps:
    - create Node early: {state: no-lease}
    - create Node late: {state: silent}
    - await Node late NoExecute
- name: a lost node recovers
  slow: true
  steps:
    - create Pod a
    - set Node n1: {state: silent}
    - await Node n1 NoExecute
    - set Node n1: {state: null}
    - and status Node n1: {conditions: [{type: Ready, status: "True", lastHeartbeatTime: "2020-01-01T00:00:00Z"}]}
- name: the pods of a deleted node are collected
  slow: true
  steps:
    - create Pod a
    - create Pod b: {finalizers: [example.com/hold]}
    - delete Node n1
    - await deleted Pod a
- name: a node that reports a problem is tainted, and loses its pods
  steps:
    - create Pod a: {spec.tolerations: *brief}
    - status Node n1: {conditions: [{type: Ready, status: "False"}]}
    - await deleted Pod a
    - status Node n1: {conditions: [{type: Ready, status: "True"}]}
- name: conditions become taints
  steps:
    - status Node n1:
        conditions:
          - {type: Ready, status: "True"}
          - {type: MemoryPressure, status: "True"}
          - {type: PIDPressure, status: "True"}
          - {type: NetworkUnavailable, status: "True"}
    - status Node n1: {conditions: [{type: Ready, status: "True"}]}
- name: a node without a status is not unreachable yet
  steps:
    - create Node fresh: {status.conditions: null}
- name: the deprecated label follows the current one
  steps:
    - set Node n1: {metadata.labels: {kubernetes.io/os: linux}}
- name: a taint evicts all pods but the protected and the tolerant one
  steps:
    - create Pod a: {deny: DELETE}
    - create Pod b
    - create Pod c: {state: exit-0}
    - create Pod tolerant: {spec.tolerations: [{key: a, operator: Exists}]}
    - set Node n1: {spec.taints: [{key: a, effect: NoExecute}]}
- name: a pod must tolerate every taint
  steps:
    - create Pod a: {spec.tolerations: [{key: a, operator: Exists}]}
    - set Node n1: {spec.taints: [{key: a, effect: NoExecute}, {key: b, effect: NoExecute}]}
- name: the toleration of a new pod starts with the pod
  steps:
    - set Node n1: {spec.taints: [{key: a, effect: NoExecute, timeAdded: "2020-01-01T00:00:00Z"}]}
    - create Pod a:
        spec.nodeName: $id-n1
        spec.tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 3600}]
    - create Pod b: {spec.nodeName: $id-n1}
- name: a taint evicts from a node that is being deleted
  steps:
    - create Pod a
    - set Node n1: {finalizers: [example.com/hold]}
    - delete Node n1
    - set Node n1: {spec.taints: [{key: a, effect: NoExecute}]}
- name: a deleted pod without a node fails
  steps:
    - create Pod a: {cpu: "9", finalizers: [example.com/hold]}
    - delete Pod a
    - await Pod a Failed
- name: a taint marks a terminating pod as disrupted
  steps:
    - create Pod a: {state: stuck}
    - delete Pod a
    - set Node n1: {spec.taints: [{key: a, effect: NoExecute}]}
- name: a node gets a pod range, unless it has one
  show: [spec.podCIDRs]
  steps:
    - create Node a
    - create Node b: {spec.podCIDR: 10.42.255.0/25, spec.podCIDRs: [10.42.255.0/25]}
- name: a terminating pod on a node that is out of service is collected
  slow: true
  steps:
    - create Pod a: {state: stuck}
    - status Node n1: {conditions: [{type: Ready, status: "False"}]}
    - and set Node n1: {spec.taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}
    - await deleted Pod a
