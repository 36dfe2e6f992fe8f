# Objects that all cases share: two namespaces and five pods. `web` and `db` run on n1, `far` on n2, `other` in the
# second namespace on n2, and `host` in the host network.
objects:
- {kind: Namespace, metadata: {name: a, labels: {team: red}}}
- {kind: Namespace, metadata: {name: b, labels: {team: blue}}}
- kind: Pod
  metadata: {name: web, namespace: a, labels: {app: web}}
  spec: {nodeName: n1, containers: [{ports: [{name: http, containerPort: 8080, protocol: TCP}]}]}
  status: {podIPs: [{ip: 10.42.0.2}]}
- kind: Pod
  metadata: {name: db, namespace: a, labels: {app: db}}
  spec: {nodeName: n1, containers: [{ports: [{name: sql, containerPort: 5432, protocol: TCP}]}]}
  status: {podIPs: [{ip: 10.42.0.3}]}
- kind: Pod
  metadata: {name: far, namespace: a, labels: {app: web}}
  spec: {nodeName: n2, containers: [{ports: [{name: http, containerPort: 9090, protocol: TCP}]}]}
  status: {podIPs: [{ip: 10.42.1.2}]}
- kind: Pod
  metadata: {name: other, namespace: b, labels: {app: web}}
  spec: {nodeName: n2, containers: [{ports: [{name: http, containerPort: 80, protocol: UDP}]}]}
  status: {podIPs: [{ip: 10.42.1.3}]}
- kind: Pod
  metadata: {name: host, namespace: a, labels: {app: web}}
  spec: {nodeName: n1, hostNetwork: true, containers: []}
  status: {podIPs: [{ip: 172.16.0.2}]}
cases:
- name: without policies, no pod of the node is isolated
  want: {a/db: [], a/web: []}

- name: policies that select no pod of the node are not sent to it
  objects:
  - {kind: NetworkPolicy, metadata: {name: p, namespace: b}, spec: {podSelector: {}, policyTypes: [Ingress]}}
  want: {a/db: [], a/web: []}

- name: deny in one direction, and in both
  objects:
  - {kind: NetworkPolicy, metadata: {name: i, namespace: a}, spec: {podSelector: {}, policyTypes: [Ingress]}}
  - {kind: NetworkPolicy, metadata: {name: e, namespace: a}, spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Egress]}}
  want:
    a/db: [a/e, a/i]
    a/web: [a/i]
    policy a/i: {in: [], out: null}
    policy a/e: {in: null, out: []}

- name: an empty rule allows everything; rules for a direction that is not in policyTypes are ignored
  objects:
  - kind: NetworkPolicy
    metadata: {name: p, namespace: a}
    spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Ingress], ingress: [{}], egress: [{ports: [{port: 1}]}]}
  want:
    a/db: [a/p]
    a/web: []
    policy a/p: {in: ["anybody: all"], out: null}

- name: peers of every kind
  objects:
  - kind: NetworkPolicy
    metadata: {name: p, namespace: a}
    spec:
      podSelector: {matchLabels: {app: db}}
      policyTypes: [Ingress]
      ingress:
      - from: [{podSelector: {matchLabels: {app: web}}}]
      - from: [{namespaceSelector: {matchLabels: {team: blue}}}]
      - from: [{namespaceSelector: {}, podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [db]}]}}]
        ports: [{port: 80, protocol: TCP}, {port: 8000, endPort: 8010, protocol: UDP}, {protocol: SCTP}]
      - from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}, {podSelector: {}}]
  want:
    a/db: [a/p]
    a/web: []
    policy a/p:
      in:
      - "[10.42.0.2 10.42.1.2]: all"
      - "[10.42.1.3]: all"
      - "[10.42.0.2 10.42.1.2 10.42.1.3]: TCP/80, UDP/8000-8010, SCTP"
      - "[10.42.0.2 10.42.0.3 10.42.1.2], 10.0.0.0/8 but 10.1.0.0/16: all"
      out: null

- name: named ports resolve to the selected pods for ingress and to the peers for egress
  objects:
  - kind: NetworkPolicy
    metadata: {name: p, namespace: a}
    spec:
      podSelector: {matchLabels: {app: web}}
      policyTypes: [Ingress, Egress]
      ingress: [{ports: [{port: http, protocol: TCP}]}]
      egress:
      - to: [{podSelector: {matchLabels: {app: db}}}]
        ports: [{port: sql, protocol: TCP}, {port: 53, protocol: UDP}]
      - ports: [{port: http, protocol: UDP}]
      - to: [{ipBlock: {cidr: 10.0.0.0/8}}]
        ports: [{port: http, protocol: TCP}]
  want:
    a/db: []
    a/web: [a/p]
    policy a/p:
      in: ["anybody: TCP [10.42.0.2:8080 10.42.1.2:9090]"]
      out:
      - "anybody: TCP [10.42.0.3:5432]"
      - "[10.42.0.3]: UDP/53"
      - "anybody: UDP [10.42.1.3:80]"

- name: only the affected nodes are notified of changes
  objects:
  - kind: NetworkPolicy
    metadata: {name: p, namespace: a}
    spec:
      podSelector: {matchLabels: {app: db}}
      policyTypes: [Ingress]
      ingress: [{from: [{namespaceSelector: {matchLabels: {team: blue}}}]}]
  want:
    a/db: [a/p]
    a/web: []
    policy a/p: {in: ["[10.42.1.3]: all"], out: null}
  then:
  - set:
    - kind: Pod
      metadata: {name: new, namespace: b}
      spec: {nodeName: n2, containers: []}
      status: {podIPs: [{ip: 10.42.1.9}]}
    notified: [n1, n2]
    want:
      a/db: [a/p]
      a/web: []
      policy a/p: {in: ["[10.42.1.3 10.42.1.9]: all"], out: null}
  - set:
    # The pod has terminated, so its address may soon belong to another pod.
    - kind: Pod
      metadata: {name: new, namespace: b}
      spec: {nodeName: n2, containers: []}
      status: {phase: Succeeded, podIPs: [{ip: 10.42.1.9}]}
    notified: [n1, n2]
    want:
      a/db: [a/p]
      a/web: []
      policy a/p: {in: ["[10.42.1.3]: all"], out: null}
  - set: [{kind: Namespace, metadata: {name: a, labels: {team: blue}}}]
    notified: [n1, n2]
    want:
      a/db: [a/p]
      a/web: []
      policy a/p: {in: ["[10.42.0.2 10.42.0.3 10.42.1.2 10.42.1.3]: all"], out: null}
  - set: [{kind: Namespace, metadata: {name: b, labels: {team: red, x: z}}}]
    notified: [n1, n2]
    want:
      a/db: [a/p]
      a/web: []
      policy a/p: {in: ["[10.42.0.2 10.42.0.3 10.42.1.2]: all"], out: null}
  - delete:
    - {kind: Pod, metadata: {name: far, namespace: a}}
    notified: [n1, n2]
    want:
      a/db: [a/p]
      a/web: []
      policy a/p: {in: ["[10.42.0.2 10.42.0.3]: all"], out: null}
  - set:
    # A new label makes the policy select the pod.
    - kind: Pod
      metadata: {name: web, namespace: a, labels: {app: db}}
      spec: {nodeName: n1, containers: []}
      status: {podIPs: [{ip: 10.42.0.2}]}
    notified: [n1]
    want:
      a/db: [a/p]
      a/web: [a/p]
      policy a/p: {in: ["[10.42.0.2 10.42.0.3]: all"], out: null}
  - delete:
    - {kind: NetworkPolicy, metadata: {name: p, namespace: a}}
    notified: [n1]
    want: {a/db: [], a/web: []}
  - set:
    # The pod appears before it has an address.
    - {kind: Pod, metadata: {name: late, namespace: a}, spec: {nodeName: n1}}
    notified: [n1]
    want: {a/db: [], a/late: [], a/web: []}

- name: two pods briefly have the same address
  objects:
  - kind: NetworkPolicy
    metadata: {name: p, namespace: a}
    spec:
      podSelector: {matchLabels: {app: db}}
      policyTypes: [Ingress]
      ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
  want:
    a/db: [a/p]
    a/web: []
    policy a/p: {in: ["[10.42.0.2 10.42.1.2]: all"], out: null}
  then:
  - set:
    - kind: Pod
      metadata: {name: next, namespace: a, labels: {app: web}}
      spec: {nodeName: n2, containers: []}
      status: {podIPs: [{ip: 10.42.1.2}]}
    notified: [n1, n2]
    want:
      a/db: [a/p]
      a/web: []
      policy a/p: {in: ["[10.42.0.2 10.42.1.2]: all"], out: null}
  - delete:
    - {kind: Pod, metadata: {name: far, namespace: a}}
    notified: [n2]
    want:
      a/db: [a/p]
      a/web: []
      policy a/p: {in: ["[10.42.0.2 10.42.1.2]: all"], out: null}

- name: both addresses of a dual-stack pod are included
  objects:
  - kind: Pod
    metadata: {name: both, namespace: a, labels: {app: both}}
    spec: {nodeName: n2, containers: [{ports: [{name: sql, containerPort: 5432}]}]}
    status: {podIPs: [{ip: 10.42.1.9}, {ip: "fd42:0:0:1::9"}]}
  - kind: NetworkPolicy
    metadata: {name: p, namespace: a}
    spec:
      podSelector: {matchLabels: {app: db}}
      policyTypes: [Ingress]
      ingress: [{from: [{podSelector: {matchLabels: {app: both}}}]}]
  want:
    a/db: [a/p]
    a/web: []
    policy a/p: {in: ["[10.42.1.9 fd42:0:0:1::9]: all"], out: null}

- name: the ports of sidecars count, and terminated pods have no address
  objects:
  - kind: Pod
    metadata: {name: sidecar, namespace: b}
    spec:
      nodeName: n2
      initContainers:
      - {restartPolicy: Always, ports: [{name: admin, containerPort: 9000, protocol: TCP}]}
      - {ports: [{name: admin, containerPort: 9001, protocol: TCP}]}
    status: {phase: Running, conditions: [{type: Ready, status: "True"}], podIPs: [{ip: 10.42.1.8}]}
  - kind: Pod
    metadata: {name: done, namespace: b}
    spec: {nodeName: n2, containers: [{ports: [{name: admin, containerPort: 9002, protocol: TCP}]}]}
    status: {phase: Succeeded, podIPs: [{ip: 10.42.1.9}]}
  - kind: NetworkPolicy
    metadata: {name: p, namespace: a}
    spec:
      podSelector: {matchLabels: {app: db}}
      policyTypes: [Egress]
      egress: [{ports: [{port: admin}]}]
  want:
    a/db: [a/p]
    a/web: []
    policy a/p: {in: null, out: ["anybody: TCP [10.42.1.8:9000]"]}
