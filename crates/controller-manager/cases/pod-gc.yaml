controller: pod-garbage-collector
objects:
  - {kind: Node, metadata: {name: n1, uid: n1}}
cases:
  - name: a pod of a lost node stays for a while, in case the node joins again
    key: shop/p
    at: 39
    before: [0]
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {nodeName: gone}, status: {phase: Running}}]
    want: [{requeue: 1}]
  - name: then it fails and goes, after a look at the server
    key: shop/p
    at: 40
    before: [0]
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {nodeName: gone}, status: {phase: Running}}]
    want:
      - require-absent: nodes gone
      - patch: pods shop p /status
        with: {status: {phase: Failed, conditions: [{type: DisruptionTarget, reason: DeletionByPodGC}]}}
      - {delete: pods shop p, uid: p, grace: 0}
  - name: a deleted pod without a node goes at once
    key: shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {}}]
    want:
      - {patch: pods shop p /status, with: {status: {phase: Failed}}}
      - {delete: pods shop p, grace: 0}
  - name: a pod on a node stays
    key: shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {nodeName: n1}}]
    want: []
  - name: a deleted pod of a node that is vouched to be off goes
    key: shop/p
    with: {Node n1: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}, status: {conditions: [{type: Ready, status: Unknown}]}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {nodeName: n1}, status: {phase: Running}}]
    want:
      - {patch: pods shop p /status, with: {status: {phase: Failed}}}
      - {delete: pods shop p, grace: 0}
  - name: not while that node answers
    key: shop/p
    with: {Node n1: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}, status: {conditions: [{type: Ready, status: "True"}]}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {nodeName: n1}, status: {phase: Running}}]
    want: []
