- name: a domain at maxSkew gets no more pods
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: none}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d, labels: {app: web}}
    spec:
      containers: [{}]
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}]
  chosen: [b]
- name: with fewer domains than minDomains, the global minimum is zero
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: none}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: "y", namespace: d, labels: {app: web}}, spec: {nodeName: b, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d, labels: {app: web}}
    spec:
      containers: [{}]
      topologySpreadConstraints: [{maxSkew: 1, minDomains: 3, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}]
  refused: "0/3 nodes are available: 1 node(s) didn't match pod topology spread constraints (missing required label), 2 node(s) didn't match pod topology spread constraints. preemption: 0/3 nodes are available: 1 Preemption is not helpful for scheduling, 2 No preemption victims found for incoming pod."
- name: terminating pods do not count
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "1"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web}, deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: "y", namespace: d}, spec: {nodeName: b, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d, labels: {app: web}}
    spec:
      containers: [{}]
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}]
  chosen: [a]
- name: only pods of the same revision count
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web, rev: "1"}}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: "y", namespace: d, labels: {app: web, rev: "1"}}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: z, namespace: d, labels: {app: web, rev: "2"}}, spec: {nodeName: b, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d, labels: {app: web, rev: "2"}}
    spec:
      containers: [{}]
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, matchLabelKeys: [rev], labelSelector: {matchLabels: {app: web}}}]
  chosen: [a]
- name: nodes that the pod cannot use count only if its inclusion policy says so
  nodes:
    - {metadata: {name: a, labels: {zone: a, disk: ssd}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
  pod:
    metadata: {name: p, namespace: d, labels: {app: web}}
    spec:
      containers: [{}]
      nodeSelector: {disk: ssd}
      topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, nodeAffinityPolicy: Ignore, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}]
  refused: "0/2 nodes are available: 1 node(s) didn't match Pod's node affinity/selector, 1 node(s) didn't match pod topology spread constraints. preemption: 0/2 nodes are available: 1 No preemption victims found for incoming pod, 1 Preemption is not helpful for scheduling."
- name: a profile's default constraints apply to the pods of a service
  profile: {pluginConfig: [{name: PodTopologySpread, args: {defaultingType: List, defaultConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule}]}}]}
  objects:
    - {kind: Service, metadata: {name: s, namespace: d}, spec: {selector: {app: web}}}
  nodes:
    - {metadata: {name: a, labels: {zone: a}}, status: {allocatable: {pods: "10"}}}
    - {metadata: {name: b, labels: {zone: b}}, status: {allocatable: {pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: d, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
  pod: {metadata: {name: p, namespace: d, labels: {app: web}}, spec: {containers: [{}]}}
  chosen: [b]
