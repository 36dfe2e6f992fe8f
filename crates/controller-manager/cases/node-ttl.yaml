controller: ttl-controller
objects:
  - {kind: Node, metadata: {name: a, uid: a}}
  - {kind: Node, metadata: {name: b, uid: b, annotations: {node.alpha.kubernetes.io/ttl: "0"}}}
cases:
  - name: a new node gets the TTL annotation
    key: a
    want: [{strategic-patch: nodes a, with: {metadata: {annotations: {node.alpha.kubernetes.io/ttl: "0"}}}}]
  - name: an annotated node is left alone
    key: b
    want: []
