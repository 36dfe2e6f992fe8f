controller: endpointslice-controller
objects:
  - {kind: Service, metadata: {name: web, namespace: shop, uid: s, annotations: {service.kubernetes.io/topology-mode: Auto}}, spec: {selector: {app: web}, clusterIP: 10.43.0.9, ipFamilies: [IPv4], ports: [{port: 80, protocol: TCP}]}}
  - {kind: Node, metadata: {name: n1, labels: {topology.kubernetes.io/zone: z1}}, status: {allocatable: {cpu: "2"}, conditions: [{type: Ready, status: "True"}]}}
  - {kind: Node, metadata: {name: n2, labels: {topology.kubernetes.io/zone: z2}}, status: {allocatable: {cpu: "2"}, conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: a, namespace: shop, uid: a, labels: {app: web}}, spec: {nodeName: n1}, status: {phase: Running, podIPs: [{ip: 10.42.0.1}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: b, namespace: shop, uid: b, labels: {app: web}}, spec: {nodeName: n1}, status: {phase: Running, podIPs: [{ip: 10.42.0.2}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: c, namespace: shop, uid: c, labels: {app: web}}, spec: {nodeName: n1}, status: {phase: Running, podIPs: [{ip: 10.42.0.3}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: d, namespace: shop, uid: d, labels: {app: web}}, spec: {nodeName: n2}, status: {phase: Running, podIPs: [{ip: 10.42.0.4}], conditions: [{type: Ready, status: "True"}]}}
cases:
  - name: a zone with too many endpoints gives one to another zone
    key: shop/web
    want:
      - create: endpointslices.discovery.k8s.io shop
        object: {endpoints: [{hints: {forZones: [{name: z2}]}}, {hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z2}]}}]}
      - event: "Normal TopologyAwareHintsEnabled: Topology Aware Hints has been enabled, addressType: IPv4"
  - name: zones get endpoints in proportion to their CPU
    key: shop/web
    with: {Node n1: {status: {allocatable: {cpu: 6000m}}}}
    want:
      - create: endpointslices.discovery.k8s.io shop
        object: {endpoints: [{hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z2}]}}]}
      - event: "Normal TopologyAwareHintsEnabled: Topology Aware Hints has been enabled, addressType: IPv4"
  - name: the annotation takes precedence over trafficDistribution
    key: shop/web
    with: {Service web: {spec: {trafficDistribution: PreferSameZone}}}
    want:
      - create: endpointslices.discovery.k8s.io shop
        object: {endpoints: [{hints: {forZones: [{name: z2}]}}, {hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z1}]}}, {hints: {forZones: [{name: z2}]}}]}
      - event: "Normal TopologyAwareHintsEnabled: Topology Aware Hints has been enabled, addressType: IPv4"
  - name: the deprecated annotation takes precedence
    key: shop/web
    with: {Service web: {metadata: {annotations: {service.kubernetes.io/topology-aware-hints: Disabled}}}}
    want:
      - create: endpointslices.discovery.k8s.io shop
  - name: there are fewer endpoints than zones
    key: shop/web
    without: [Pod a, Pod b, Pod c]
    want:
      - create: endpointslices.discovery.k8s.io shop
      - event: "Warning TopologyAwareHintsDisabled: Insufficient number of endpoints (1 endpoints, 2 zones), addressType: IPv4"
  - name: the ready endpoints cannot be divided evenly enough
    key: shop/web
    with: {Pod a: {status: {conditions: null}}}
    want:
      - create: endpointslices.discovery.k8s.io shop
      - event: "Warning TopologyAwareHintsDisabled: Unable to allocate minimum required endpoints to each zone without exceeding overload threshold (3 endpoints, 2 zones), addressType: IPv4"
  - name: a node has no allocatable CPU
    key: shop/web
    with: {Node n2: {status: {allocatable: null}}}
    want:
      - create: endpointslices.discovery.k8s.io shop
      - event: "Warning TopologyAwareHintsDisabled: Insufficient Node information: allocatable CPU or zone not specified on one or more nodes, addressType: IPv4"
  - name: control plane nodes do not count
    key: shop/web
    with: {Node n2: {metadata: {labels: {node-role.kubernetes.io/control-plane: "true"}}}}
    want:
      - create: endpointslices.discovery.k8s.io shop
      - event: "Warning TopologyAwareHintsDisabled: Insufficient Node information: allocatable CPU or zone not specified on one or more nodes, addressType: IPv4"
  - name: an endpoint has no zone
    key: shop/web
    with: {Pod a: {spec: {nodeName: n3}}}
    objects: [{kind: Node, metadata: {name: n3}}]
    want:
      - create: endpointslices.discovery.k8s.io shop
      - event: "Warning TopologyAwareHintsDisabled: One or more endpoints do not have a zone specified, addressType: IPv4"
