controller: node-ipam-controller
dual_stack: true
objects:
  - {kind: Node, metadata: {name: a, uid: a}, spec: {podCIDR: 10.42.0.0/24, podCIDRs: [10.42.0.0/24, "fd42::/64"]}}
  - {kind: Node, metadata: {name: b, uid: b}, spec: {podCIDR: 10.42.1.0/24}}
  - {kind: Node, metadata: {name: c, uid: c, resourceVersion: "9"}, spec: {}}
cases:
  - name: one range of each family
    key: c
    want:
      - groups:
          - - {patch: nodes c, with: {spec: {podCIDR: 10.42.2.0/24, podCIDRs: [10.42.2.0/24, "fd42:0:0:1::/64"]}}}
            - event: "Normal RegisteredNode: Node c event: Registered Node c in Controller"
  - name: a node keeps its existing ranges
    key: b
    without: [Node c]
    want: []
