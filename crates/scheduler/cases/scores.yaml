- name: the least allocated node wins
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pods:
    - {metadata: {name: x}, spec: {nodeName: a, containers: [{resources: {requests: {cpu: "1", memory: 1Gi}}}]}}
  pod: {metadata: {name: p}, spec: {containers: [{}]}}
  chosen: [b]
- name: equal nodes tie
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pod: {metadata: {name: p}, spec: {containers: [{}]}}
  chosen: [a, b]
- name: pods of one controller are spread even if the other node has slightly more load
  objects:
    - {kind: ReplicaSet, metadata: {name: r, namespace: default}, spec: {selector: {matchLabels: {app: web}}}}
  nodes:
    - {metadata: {name: a, labels: {kubernetes.io/hostname: a}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b, labels: {kubernetes.io/hostname: b}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: default, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: other, namespace: default}, spec: {nodeName: b, containers: [{resources: {requests: {cpu: 500m}}}]}}
  pod:
    metadata: {name: p, namespace: default, labels: {app: web}, ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: r, uid: r, controller: true}]}
    spec: {containers: [{}]}
  chosen: [b]
- name: the zone with fewer pods of the service wins among empty nodes
  objects:
    - {kind: Service, metadata: {name: s, namespace: default}, spec: {selector: {app: web}}}
  nodes:
    - {metadata: {name: a1, labels: {topology.kubernetes.io/zone: a, kubernetes.io/hostname: a1}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: a2, labels: {topology.kubernetes.io/zone: a, kubernetes.io/hostname: a2}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b1, labels: {topology.kubernetes.io/zone: b, kubernetes.io/hostname: b1}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: default, labels: {app: web}}, spec: {nodeName: a1, containers: [{}]}}
  pod: {metadata: {name: p, namespace: default, labels: {app: web}}, spec: {containers: [{}]}}
  chosen: [b1]
- name: pods of another namespace do not count
  objects:
    - {kind: Service, metadata: {name: s, namespace: default}, spec: {selector: {app: web}}}
  nodes:
    - {metadata: {name: a, labels: {kubernetes.io/hostname: a}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b, labels: {kubernetes.io/hostname: b}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pods:
    - {metadata: {name: x, namespace: other, labels: {app: web}}, spec: {nodeName: a, containers: [{}]}}
    - {metadata: {name: "y", namespace: default}, spec: {nodeName: b, containers: [{}]}}
  pod: {metadata: {name: p, namespace: default, labels: {app: web}}, spec: {containers: [{}]}}
  chosen: [a, b]
- name: the most allocated node wins if the profile uses bin packing
  profile: {pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated, resources: [{name: cpu, weight: 1}]}}}]}
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pods:
    - {metadata: {name: x}, spec: {nodeName: a, containers: [{resources: {requests: {cpu: "2"}}}]}}
  pod: {metadata: {name: p}, spec: {containers: [{}]}}
  chosen: [a]
- name: a RequestedToCapacityRatio shape that prefers medium utilization
  profile:
    plugins: {score: {disabled: [{name: "*"}], enabled: [{name: NodeResourcesFit, weight: 1}]}}
    pluginConfig:
      - name: NodeResourcesFit
        args:
          scoringStrategy:
            type: RequestedToCapacityRatio
            resources: [{name: cpu, weight: 1}]
            requestedToCapacityRatio: {shape: [{utilization: 0, score: 0}, {utilization: 50, score: 10}, {utilization: 100, score: 0}]}
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", pods: "10"}}}
    - {metadata: {name: c}, status: {allocatable: {cpu: "4", pods: "10"}}}
  pods:
    - {metadata: {name: x}, spec: {nodeName: b, containers: [{resources: {requests: {cpu: "1"}}}]}}
    - {metadata: {name: "y"}, spec: {nodeName: c, containers: [{resources: {requests: {cpu: "3"}}}]}}
  pod: {metadata: {name: p}, spec: {containers: [{resources: {requests: {cpu: "1"}}}]}}
  chosen: [b]
- name: balanced allocation ignores a pod without requests
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pods:
    - {metadata: {name: x}, spec: {nodeName: a, containers: [{resources: {requests: {cpu: "1", memory: "1"}}}]}}
    - {metadata: {name: "y"}, spec: {nodeName: b, containers: [{resources: {requests: {cpu: "1", memory: "1"}}}]}}
  pod: {metadata: {name: p}, spec: {containers: [{}]}}
  chosen: [a, b]
- name: balanced allocation prefers the node whose balance improves most
  profile:
    plugins: {score: {disabled: [{name: "*"}], enabled: [{name: NodeResourcesBalancedAllocation, weight: 1}]}}
  nodes:
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pods:
    - {metadata: {name: x}, spec: {nodeName: b, containers: [{resources: {requests: {cpu: "3"}}}]}}
  pod: {metadata: {name: p}, spec: {containers: [{resources: {requests: {memory: 1Gi}}}]}}
  chosen: [b]
- name: PreferNoSchedule taints are avoided
  nodes:
    - {metadata: {name: a}, spec: {taints: [{key: k, effect: PreferNoSchedule}]}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pod: {metadata: {name: p}, spec: {containers: [{}]}}
  chosen: [b]
- name: preferred affinity adds its weights
  nodes:
    - {metadata: {name: a, labels: {disk: ssd}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b, labels: {disk: ssd, net: fast}}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
  pod:
    metadata: {name: p}
    spec:
      containers: [{}]
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 10, preference: {matchExpressions: [{key: disk, operator: Exists}]}}
            - {weight: 5, preference: {matchExpressions: [{key: net, operator: In, values: [fast]}]}}
  chosen: [b]
- name: a node that already has a large image wins
  nodes: &image_on_b
    - {metadata: {name: a}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}}}
    - {metadata: {name: b}, status: {allocatable: {cpu: "4", memory: 4Gi, pods: "10"}, images: [{names: [web:1], sizeBytes: 900000000}]}}
  pod: {metadata: {name: p}, spec: {containers: [{image: "web:1"}]}}
  chosen: [b]
- name: the image of a volume counts too
  nodes: *image_on_b
  pod: {metadata: {name: p}, spec: {containers: [{image: "other:1"}], volumes: [{image: {reference: "web:1"}}]}}
  chosen: [b]
