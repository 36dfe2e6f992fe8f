controller: node-ipam-controller
objects:
  - {kind: Node, metadata: {name: a, uid: a}, spec: {podCIDR: 10.42.0.0/24}}
  - {kind: Node, metadata: {name: b, uid: b}, spec: {podCIDR: 10.42.2.0/24}}
  - {kind: Node, metadata: {name: c, uid: c, resourceVersion: "9"}, spec: {}}
cases:
  - name: the first free range
    key: c
    want:
      - groups:
          - - {patch: nodes c, with: {metadata: {resourceVersion: "9"}, spec: {podCIDR: 10.42.1.0/24, podCIDRs: [10.42.1.0/24]}}}
            - event: "Normal RegisteredNode: Node c event: Registered Node c in Controller"
  - name: a node keeps its range
    key: a
    without: [Node c]
    want: []
  - name: an exhausted cluster CIDR causes an event
    key: c
    objects:
      - {kind: Node, metadata: {name: d, uid: d}, spec: {podCIDR: 10.42.1.0/24}}
      - {kind: Node, metadata: {name: e, uid: e}, spec: {podCIDR: 10.42.3.0/24}}
    want: [{event: "Warning CIDRNotAvailable: Node c status is now: CIDRNotAvailable"}]
  - name: a range stays reserved for its node while the outcome of the write is unknown
    key: c
    before: [-1]
    deleted: [Node a]
    objects:
      - {kind: Node, metadata: {name: d, uid: d}, spec: {}}
    want:
      - groups:
          - - {patch: nodes c, with: {spec: {podCIDR: 10.42.1.0/24}}}
            - event: "Normal RegisteredNode: Node c event: Registered Node c in Controller"
          - - {patch: nodes d, with: {spec: {podCIDR: 10.42.3.0/24}}}
            - event: "Normal RegisteredNode: Node d event: Registered Node d in Controller"
