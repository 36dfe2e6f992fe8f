controller: csr-approving-controller
objects:
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: first, uid: first, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:bootstrap:abc", groups: ["system:bootstrappers", "system:authenticated"], usages: [digital signature, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVRweEVvbFVqK252ZXdWCjdyWTdlNHNva0VlRWFOTi80SDY0bkdtM3NkNTdmVGNBYzZac0V4d3dGVTBHQnBYeE5jelBYcGtUQkZrTE1oSmcKNnVJUU1Fd3RvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnSTd4d2p0ekJoc0pYSS9iN0xiak9aVFd3L2luawpUMWYzK2dPbWY3bnJRTTRDSUFpRnlSaXJ2b1o0MFRVOEhNdHBWbzBYdkRydWNMRVRXbk9WdXhScWdRUDAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: renewed, uid: renewed, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:node:n1", groups: ["system:nodes"], usages: [digital signature, key encipherment, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVRweEVvbFVqK252ZXdWCjdyWTdlNHNva0VlRWFOTi80SDY0bkdtM3NkNTdmVGNBYzZac0V4d3dGVTBHQnBYeE5jelBYcGtUQkZrTE1oSmcKNnVJUU1Fd3RvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnSTd4d2p0ekJoc0pYSS9iN0xiak9aVFd3L2luawpUMWYzK2dPbWY3bnJRTTRDSUFpRnlSaXJ2b1o0MFRVOEhNdHBWbzBYdkRydWNMRVRXbk9WdXhScWdRUDAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: stranger, uid: stranger, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: jane, groups: [devs], usages: [digital signature, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVRweEVvbFVqK252ZXdWCjdyWTdlNHNva0VlRWFOTi80SDY0bkdtM3NkNTdmVGNBYzZac0V4d3dGVTBHQnBYeE5jelBYcGtUQkZrTE1oSmcKNnVJUU1Fd3RvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnSTd4d2p0ekJoc0pYSS9iN0xiak9aVFd3L2luawpUMWYzK2dPbWY3bnJRTTRDSUFpRnlSaXJ2b1o0MFRVOEhNdHBWbzBYdkRydWNMRVRXbk9WdXhScWdRUDAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: greedy, uid: greedy, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:bootstrap:abc", groups: ["system:bootstrappers", "system:authenticated"], usages: [digital signature, client auth, server auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVRweEVvbFVqK252ZXdWCjdyWTdlNHNva0VlRWFOTi80SDY0bkdtM3NkNTdmVGNBYzZac0V4d3dGVTBHQnBYeE5jelBYcGtUQkZrTE1oSmcKNnVJUU1Fd3RvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnSTd4d2p0ekJoc0pYSS9iN0xiak9aVFd3L2luawpUMWYzK2dPbWY3bnJRTTRDSUFpRnlSaXJ2b1o0MFRVOEhNdHBWbzBYdkRydWNMRVRXbk9WdXhScWdRUDAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: named, uid: named, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:bootstrap:abc", groups: ["system:bootstrappers", "system:authenticated"], usages: [digital signature, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlJQkVUQ0J1QUlCQURBd01SVXdFd1lEVlFRS0RBeHplWE4wWlcwNmJtOWtaWE14RnpBVkJnTlZCQU1NRG5ONQpjM1JsYlRwdWIyUmxPbTR4TUZrd0V3WUhLb1pJemowQ0FRWUlLb1pJemowREFRY0RRZ0FFVGx2ZjNOWmM5S05DCjNnMmxwYlZPWUtsd0xVQlVEWGZvWXlvL0o2VXkrUUhMT2JwQnVQdXBMK0ovT3YxcW5XY3N0NmdQalZQWVpnL1gKSmx0cFZ6b1ZpNkFtTUNRR0NTcUdTSWIzRFFFSkRqRVhNQlV3RXdZRFZSMFJCQXd3Q29JQ2JqR0hCQW9BQUFFdwpDZ1lJS29aSXpqMEVBd0lEU0FBd1JRSWdKREZCZy9tRWZGeGs5YmoyRjc5UktRRDNKZTlNK3hvSHBUZFM4bUYvCjY4RUNJUUN2VGtoalQvR0pnbytPWUZYb3lELzZoNSt2bm5IYmt0NDR2YzhXaWhMcXBnPT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: serving, uid: serving, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kubelet-serving, username: "system:node:n1", groups: ["system:nodes"], usages: [digital signature, server auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlJQkVUQ0J1QUlCQURBd01SVXdFd1lEVlFRS0RBeHplWE4wWlcwNmJtOWtaWE14RnpBVkJnTlZCQU1NRG5ONQpjM1JsYlRwdWIyUmxPbTR4TUZrd0V3WUhLb1pJemowQ0FRWUlLb1pJemowREFRY0RRZ0FFVGx2ZjNOWmM5S05DCjNnMmxwYlZPWUtsd0xVQlVEWGZvWXlvL0o2VXkrUUhMT2JwQnVQdXBMK0ovT3YxcW5XY3N0NmdQalZQWVpnL1gKSmx0cFZ6b1ZpNkFtTUNRR0NTcUdTSWIzRFFFSkRqRVhNQlV3RXdZRFZSMFJCQXd3Q29JQ2JqR0hCQW9BQUFFdwpDZ1lJS29aSXpqMEVBd0lEU0FBd1JRSWdKREZCZy9tRWZGeGs5YmoyRjc5UktRRDNKZTlNK3hvSHBUZFM4bUYvCjY4RUNJUUN2VGtoalQvR0pnbytPWUZYb3lELzZoNSt2bm5IYmt0NDR2YzhXaWhMcXBnPT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: person, uid: person, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client, username: jane, groups: [devs], usages: [client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIWk1JR0FBZ0VBTUI0eERUQUxCZ05WQkFvTUJHUmxkbk14RFRBTEJnTlZCQU1NQkdwaGJtVXdXVEFUQmdjcQpoa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVI4dmxET01HR1lYNUNVS0x3U05JbFNTNXZVTzdMSXFnR1BaRkpCCjRGMzJKVzJ0TWZpVnQ0QkRWRnNWUTJTaTAySThHZ0ljTkV5aFRTbDU1d0tEazMxb29BQXdDZ1lJS29aSXpqMEUKQXdJRFNBQXdSUUlnWTQ1WFdDaWw5dXNYc2d2VisxYzR4a1FiR3EzdVBrT20wQ3BkWkF4TXBxUUNJUUN1eG56bApKMEtYL1hqY1dRdVJjVHBXVFZra01wNVFHRVBUR201SjA0ZTNPZz09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=}
  - {kind: Node, metadata: {name: n1, uid: n1}, status: {addresses: [{type: InternalIP, address: 10.0.0.1}, {type: Hostname, address: n1}]}}
cases:
  - {name: a node's first request with a bootstrap token is approved, key: first, without: [Node n1], want: [{patch: certificatesigningrequests.certificates.k8s.io first /approval, with: {metadata: {resourceVersion: "3"}, status: {conditions: [{type: Approved, status: "True", reason: AutoApproved}]}}}]}
  - name: a join token cannot replace an existing node even if that node is unreachable
    key: first
    with: {Node n1: {status: {conditions: [{type: Ready, status: Unknown}]}}}
    want: &exists [{event: "Warning NodeExists: Node n1 already exists, and a join token cannot replace it: delete the Node, or approve this request if the new machine replaces the node"}]
  - name: an imported node's machine claims it
    key: first
    with: &own-machine
      Node n1: &imported {status: {nodeInfo: {bootID: imported, machineID: key of m1}}}
      CertificateSigningRequest first: {metadata: {annotations: {kybern.io/machine-proof: m1}}}
    want: [{patch: certificatesigningrequests.certificates.k8s.io first /approval}]
  - {name: a join token alone claims no imported node, key: first, with: {Node n1: *imported}, want: *exists}
  - name: another machine claims no imported node
    key: first
    with: {Node n1: *imported, CertificateSigningRequest first: {metadata: {annotations: {kybern.io/machine-proof: m2}}}}
    want: *exists
  - name: a machine ID that a clone has published claims no imported node
    key: first
    objects: [{kind: Node, metadata: {name: clone}, status: {nodeInfo: {machineID: m1}}}]
    with: *own-machine
    want: *exists
  - {name: a node renews its own certificate, key: renewed, want: [{patch: certificatesigningrequests.certificates.k8s.io renewed /approval}]}
  - {name: a node renews its own expired certificate, key: renewed, with: {CertificateSigningRequest renewed: {spec: {groups: ["kybern:expired-nodes"]}}}, want: [{patch: certificatesigningrequests.certificates.k8s.io renewed /approval}]}
  - {name: an expired node cannot renew another node's certificate, key: renewed, with: {CertificateSigningRequest renewed: {spec: {username: "system:node:n2", groups: ["kybern:expired-nodes"]}}}, want: []}
  - {name: an expired node gets no serving certificate, key: serving, with: {CertificateSigningRequest serving: {spec: {groups: ["kybern:expired-nodes"]}}}, want: []}
  - {name: a request from an unknown user needs manual approval, key: stranger, want: []}
  - {name: more usages than a node needs, key: greedy, want: []}
  - {name: a client certificate with subject alternative names, key: named, want: []}
  - {name: a serving certificate for the node's own names, key: serving, want: [{patch: certificatesigningrequests.certificates.k8s.io serving /approval}]}
  - {name: no serving certificate for another node's address, key: serving, with: {Node n1: {status: {addresses: [{type: InternalIP, address: 10.0.0.2}]}}}, want: []}
  - name: no serving certificate for an address that another node also has
    key: serving
    objects: [{kind: Node, metadata: {name: n2, uid: n2}, status: {addresses: [{type: InternalIP, address: 10.0.0.1}]}}]
    want: [{event: "Warning AddressInUse: Node n2 has the address 10.0.0.1 too: delete this Node if its machine is gone"}]
  - name: a shared address is approved if the other node has not been seen since this one joined
    key: serving
    with: {Node n1: {metadata: {creationTimestamp: "2030-01-01T01:00:00Z"}}}
    objects:
      - kind: Node
        metadata: {name: n2, uid: n2}
        status: {addresses: [{type: InternalIP, address: 10.0.0.1}], conditions: [{type: Ready, status: Unknown, lastTransitionTime: "2030-01-01T01:00:30Z"}]}
    want: [{patch: certificatesigningrequests.certificates.k8s.io serving /approval}]
  - name: a node cannot take the address of one that fails later
    key: serving
    with: {Node n1: {metadata: {creationTimestamp: "2030-01-01T01:00:00Z"}}}
    objects:
      - kind: Node
        metadata: {name: n2, uid: n2}
        status: {addresses: [{type: InternalIP, address: 10.0.0.1}], conditions: [{type: Ready, status: Unknown, lastTransitionTime: "2030-01-01T01:01:00Z"}]}
    want: [{event: "Warning AddressInUse: Node n2 has the address 10.0.0.1 too: delete this Node if its machine is gone"}]
  - name: no serving certificate for the address of a server on another machine
    key: serving
    servers: {10.0.0.1: n1 on m1}
    want: [{event: "Warning AddressInUse: A server has the address 10.0.0.1 too: approve this request only if node n1 runs on that server's machine"}]
  - name: a serving certificate for the address of a server on the same machine
    key: serving
    servers: {10.0.0.1: n1 on m1}
    with: {Node n1: {status: {nodeInfo: {machineID: m1}}}}
    want: [{patch: certificatesigningrequests.certificates.k8s.io serving /approval}]
  - name: no serving certificate for another name in the node's status
    key: serving
    with:
      Node n1: {status: {addresses: [{type: InternalDNS, address: db.shop}]}}
      CertificateSigningRequest serving: {spec: {request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlJQkZUQ0J1d0lCQURBd01SVXdFd1lEVlFRS0RBeHplWE4wWlcwNmJtOWtaWE14RnpBVkJnTlZCQU1NRG5ONQpjM1JsYlRwdWIyUmxPbTR4TUZrd0V3WUhLb1pJemowQ0FRWUlLb1pJemowREFRY0RRZ0FFbnhKcVhUSVBjRUhrCmtRa3hyRlJqcW9weHcrajhNYklKZ1p3djVoL0IxNHV1aC9FVFVsZWNySStWY1ZGbXNWVEpkRklHb054ajVQUEwKaXhLOTE3RHlEcUFwTUNjR0NTcUdTSWIzRFFFSkRqRWFNQmd3RmdZRFZSMFJCQTh3RFlJQ2JqR0NCMlJpTG5ObwpiM0F3Q2dZSUtvWkl6ajBFQXdJRFNRQXdSZ0loQU05MFB0dkNSNTlSTkpGYWIya05ZWDJZdGF2NlgxVFduVndSCkEwaTlZdm1jQWlFQXJBcElRK3cwZGZMOVZnVXhyMU05SlNXOUJxWDVsK1hEaGtaQzhqT05Md289Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=}}
    want: []
  - {name: requests for user certificates need manual approval, key: person, want: []}
  - {name: a denied request is left alone, key: first, with: {CertificateSigningRequest first: {status: {conditions: [{type: Denied, status: "True"}]}}}, want: []}
  - name: no serving certificate for the name of a Service
    key: serving
    objects: [{kind: Service, metadata: {name: n1, namespace: shop, uid: s}, spec: {}}]
    want: [{event: "Warning AddressInUse: Pods reach Service shop/n1 under the name n1 too: rename the node, or approve this request if you trust the node with that name"}]
