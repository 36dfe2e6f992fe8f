- name: the lowest-priority victims decide the node
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "2", pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "2", pods: "10"}}}
  pods:
    - {metadata: {name: a1}, spec: {nodeName: a, priority: 5, containers: [{resources: {requests: {cpu: "2"}}}]}}
    - {metadata: {name: b1}, spec: {nodeName: b, priority: 1, containers: [{resources: {requests: {cpu: "1"}}}]}}
    - {metadata: {name: b2}, spec: {nodeName: b, priority: 3, containers: [{resources: {requests: {cpu: "1"}}}]}}
  pod: {metadata: {name: p}, spec: {priority: 10, containers: [{resources: {requests: {cpu: "1"}}}]}}
  refused: "0/2 nodes are available: 2 Insufficient cpu."
  victims: [b, [b1]]
- name: ties are broken by the sum of priorities, then by the number of victims
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "2", pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "2", pods: "10"}}}
  pods:
    - {metadata: {name: a1}, spec: {nodeName: a, priority: 1, containers: [{resources: {requests: {cpu: "1"}}}]}}
    - {metadata: {name: a2}, spec: {nodeName: a, priority: 1, containers: [{resources: {requests: {cpu: "1"}}}]}}
    - {metadata: {name: b1}, spec: {nodeName: b, priority: 1, containers: [{resources: {requests: {cpu: "2"}}}]}}
  pod: {metadata: {name: p}, spec: {priority: 10, containers: [{resources: {requests: {cpu: "2"}}}]}}
  refused: "0/2 nodes are available: 2 Insufficient cpu."
  victims: [b, [b1]]
- name: with equal priorities, the node whose oldest victim started last is chosen
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "1", pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "1", pods: "10"}}}
  pods:
    - {metadata: {name: a1}, spec: {nodeName: a, containers: [{resources: {requests: {cpu: "1"}}}]}, status: {startTime: "2026-01-01T00:00:00Z"}}
    - {metadata: {name: b1}, spec: {nodeName: b, containers: [{resources: {requests: {cpu: "1"}}}]}, status: {startTime: "2026-01-02T00:00:00Z"}}
  pod: {metadata: {name: p}, spec: {priority: 10, containers: [{resources: {requests: {cpu: "1"}}}]}}
  refused: "0/2 nodes are available: 2 Insufficient cpu."
  victims: [b, [b1]]
- name: disruption budgets are respected if possible
  objects:
    - {kind: PodDisruptionBudget, metadata: {name: b, namespace: d}, spec: {selector: {matchLabels: {app: web}}}, status: {disruptionsAllowed: 0}}
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "1", pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "1", pods: "10"}}}
  pods:
    - {metadata: {name: a1, namespace: d, labels: {app: web}}, spec: {nodeName: a, containers: [{resources: {requests: {cpu: "1"}}}]}}
    - {metadata: {name: b1, namespace: d}, spec: {nodeName: b, priority: 7, containers: [{resources: {requests: {cpu: "1"}}}]}}
  pod: {metadata: {name: p, namespace: d}, spec: {priority: 10, containers: [{resources: {requests: {cpu: "1"}}}]}}
  refused: "0/2 nodes are available: 2 Insufficient cpu."
  victims: [b, [b1]]
- name: a pod that may not preempt
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "1", pods: "10"}}}
  pods:
    - {metadata: {name: a1}, spec: {nodeName: a, containers: [{resources: {requests: {cpu: "1"}}}]}}
  pod: {metadata: {name: p}, spec: {priority: 10, preemptionPolicy: Never, containers: [{resources: {requests: {cpu: "1"}}}]}}
  refused: "0/1 nodes are available: 1 Insufficient cpu. preemption: not eligible due to preemptionPolicy=Never."
- name: a pod waits for its terminating victims
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "1", pods: "10"}}}
  pods:
    - metadata: {name: a1, deletionTimestamp: "2030-01-01T00:00:00Z"}
      spec: {nodeName: a, containers: [{resources: {requests: {cpu: "1"}}}]}
      status: {conditions: [{type: DisruptionTarget, status: "True", reason: PreemptionByScheduler}]}
  pod: {metadata: {name: p}, spec: {priority: 10, containers: [{resources: {requests: {cpu: "1"}}}]}, status: {nominatedNodeName: a}}
  refused: "0/1 nodes are available: 1 Insufficient cpu. preemption: not eligible due to a terminating pod on the nominated node."
- name: no preemption if the pod would still not fit
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "2", pods: "10"}}}
  pods:
    - {metadata: {name: a1}, spec: {nodeName: a, priority: 20, containers: [{resources: {requests: {cpu: "1"}}}]}}
    - {metadata: {name: a2}, spec: {nodeName: a, priority: 1, containers: [{resources: {requests: {cpu: "1"}}}]}}
  pod: {metadata: {name: p}, spec: {priority: 10, containers: [{resources: {requests: {cpu: "2"}}}]}}
  refused: "0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: 1 Insufficient cpu."
- name: a nominated pod reserves its resources against lower-priority pods
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "1", pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "1", pods: "10"}}}
  pods:
    - {metadata: {name: "n"}, spec: {priority: 5, containers: [{resources: {requests: {cpu: "1"}}}]}, status: {nominatedNodeName: a}}
  pod: {metadata: {name: p}, spec: {priority: 1, containers: [{resources: {requests: {cpu: "1"}}}]}}
  chosen: [b]
- name: higher-priority pods ignore nominations
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "1", pods: "10"}}}
  pods:
    - {metadata: {name: "n"}, spec: {priority: 5, containers: [{resources: {requests: {cpu: "1"}}}]}, status: {nominatedNodeName: a}}
  pod: {metadata: {name: p}, spec: {priority: 9, containers: [{resources: {requests: {cpu: "1"}}}]}}
  chosen: [a]
- name: the nominated node is tried first
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", pods: "10"}}}
  pods:
    - {metadata: {name: x}, spec: {nodeName: b, containers: [{resources: {requests: {cpu: "1"}}}]}}
  pod: {metadata: {name: p}, spec: {priority: 9, containers: [{resources: {requests: {cpu: "1"}}}]}, status: {nominatedNodeName: b}}
  chosen: [b]
- name: a pod that conflicts with anti-affinity can be a victim
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: "y", namespace: d}, spec: {nodeName: a, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d}
    spec:
      priority: 10
      containers: [{}]
      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: web}}}]}}
  refused: "0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules."
  victims: [a, [x]]
- name: without the preemption plugin, the message does not mention preemption
  profile: {plugins: {postFilter: {disabled: [{name: DefaultPreemption}]}}}
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "1", pods: "10"}}}
  pods:
    - {metadata: {name: x}, spec: {nodeName: a, containers: [{resources: {requests: {cpu: "1"}}}]}}
  pod: {metadata: {name: p}, spec: {priority: 10, containers: [{resources: {requests: {cpu: "1"}}}]}}
  refused: "0/1 nodes are available: 1 Insufficient cpu."
