controller: pod-garbage-collector
objects:
  - {kind: Node, metadata: {name: n1, uid: n1}}
cases:
  - name: a pod of a deleted node is kept for a while, in case the node joins again
    key: shop/p
    at: 39
    before: [0]
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {nodeName: gone}, status: {phase: Running}}]
    want: [{requeue: 1}]
  - name: the pod is failed and deleted once the server confirms that its node is gone
    key: shop/p
    at: 40
    before: [0]
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {nodeName: gone}, status: {phase: Running}}]
    want:
      - require-absent: nodes gone
      - patch: pods shop p /status
        with: {status: {phase: Failed, conditions: [{type: DisruptionTarget, reason: DeletionByPodGC}]}}
      - {delete: pods shop p, uid: p, grace: 0}
  - name: a terminating pod without a node is deleted immediately
    key: shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {}}]
    want:
      - {patch: pods shop p /status, with: {status: {phase: Failed}}}
      - {delete: pods shop p, grace: 0}
  - name: a pod on an existing node is kept
    key: shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {nodeName: n1}}]
    want: []
  - name: a terminating pod on an out-of-service node is force-deleted
    key: shop/p
    with: {Node n1: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}, status: {conditions: [{type: Ready, status: Unknown}]}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {nodeName: n1}, status: {phase: Running}}]
    want:
      - {patch: pods shop p /status, with: {status: {phase: Failed}}}
      - {delete: pods shop p, grace: 0}
  - name: a pod on an out-of-service node is kept while the node is ready
    key: shop/p
    with: {Node n1: {spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}, status: {conditions: [{type: Ready, status: "True"}]}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {nodeName: n1}, status: {phase: Running}}]
    want: []
  - name: the failed status records the generation of the pod
    key: shop/p
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p, generation: 2, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {}}]
    want:
      - {patch: pods shop p /status, with: {status: {phase: Failed, observedGeneration: 2}}}
      - {delete: pods shop p, grace: 0}
