controller: node-ipam-controller
objects:
  - {kind: Node, metadata: {name: a, uid: a}, spec: {podCIDR: 10.42.0.0/24}}
  - {kind: Node, metadata: {name: b, uid: b}, spec: {podCIDR: 10.42.2.0/24}}
  - {kind: Node, metadata: {name: c, uid: c, resourceVersion: "9"}, spec: {}}
cases:
  - name: the first free range
    key: c
    want:
      - {patch: nodes c, with: {metadata: {resourceVersion: "9"}, spec: {podCIDR: 10.42.1.0/24, podCIDRs: [10.42.1.0/24]}}}
      - event: "Normal RegisteredNode: Node c event: Registered Node c in Controller"
  - name: a node keeps its range
    key: a
    want: []
  - name: an exhausted cluster CIDR causes an event
    key: c
    objects:
      - {kind: Node, metadata: {name: d, uid: d}, spec: {podCIDR: 10.42.1.0/24}}
      - {kind: Node, metadata: {name: e, uid: e}, spec: {podCIDR: 10.42.3.0/24}}
    want: [{event: "Warning CIDRNotAvailable: Node c status is now: CIDRNotAvailable"}]
