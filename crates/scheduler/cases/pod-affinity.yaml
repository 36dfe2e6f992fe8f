- name: required pod affinity selects the domain of the matching pods
  nodes:
    - {metadata: {name: a1, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: a2, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b1, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: none}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: db, namespace: d, labels: {app: db}}, spec: {nodeName: b1, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d}
    spec:
      containers: [{}]
      affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: db}}}]}}
  chosen: [b1]
- name: the first pod with affinity to its own labels may use any node with the topology key
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: none}, status: {allocatable: {pods: "10"}}}
  pod:
    metadata: {name: p, namespace: d, labels: {app: web}}
    spec:
      containers: [{}]
      affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: web}}}]}}
  chosen: [a]
- name: required pod affinity that matches no pod
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
  pod:
    metadata: {name: p, namespace: d}
    spec:
      containers: [{}]
      affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: db}}}]}}
  refused: "0/1 nodes are available: 1 node(s) didn't match pod affinity rules. preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling."
- name: anti-affinity applies in both directions
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
    - metadata: {name: "y", namespace: d}
      spec:
        nodeName: b
        containers: [{}]
        affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: web}}}]}}
  pod:
    metadata: {name: p, namespace: d, labels: {app: web}}
    spec:
      containers: [{}]
      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: web}}}]}}
  refused: "0/2 nodes are available: 1 node(s) didn't match pod anti-affinity rules, 1 node(s) didn't satisfy existing pods anti-affinity rules. preemption: 0/2 nodes are available: 2 No preemption victims found for incoming pod."
- name: a namespace selector
  objects:
    - {kind: Namespace, metadata: {name: red, labels: {team: red}}}
    - {kind: Namespace, metadata: {name: blue, labels: {team: blue}}}
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: red, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: "y", namespace: blue, labels: {app: web}}, spec: {nodeName: b, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d}
    spec:
      containers: [{}]
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: zone, labelSelector: {}, namespaceSelector: {matchLabels: {team: red}}}
  chosen: [b]
- name: the affinity of existing pods raises the score, and their anti-affinity lowers it
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: c, labels: {zone: c}}, status: {allocatable: {pods: "10"}}}
  pods:
    - metadata: {name: x, namespace: d, labels: {app: web}}
      spec:
        nodeName: b
        containers: [{}]
        affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: web}}}]}}
    - metadata: {name: "y", namespace: d}
      spec:
        nodeName: c
        containers: [{}]
        affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 5, podAffinityTerm: {topologyKey: zone, labelSelector: {matchLabels: {app: web}}}}]}}
  pod: {metadata: {name: p, namespace: d, labels: {app: web}}, spec: {containers: [{}]}}
  chosen: [b]
