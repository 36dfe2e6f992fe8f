controller: ingress-controller
objects:
  - {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: kybern}, spec: {controller: kybern.io/ingress}}
  - {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: edge, annotations: {kybern.io/node-selector: role=edge}}, spec: {controller: kybern.io/ingress}}
  - {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: nginx}, spec: {controller: k8s.io/ingress-nginx}}
  - kind: Node
    metadata: {name: a}
    status: {conditions: [{type: Ready, status: "True"}], addresses: [{type: InternalIP, address: 10.0.0.1}, {type: Hostname, address: a}]}
  - kind: Node
    metadata: {name: b, labels: {role: edge}}
    status: {conditions: [{type: Ready, status: "True"}], addresses: [{type: InternalIP, address: 10.0.0.2}, {type: ExternalIP, address: 192.0.2.2}]}
  - kind: Node
    metadata: {name: c}
    status: {conditions: [{type: Ready, status: "False"}], addresses: [{type: InternalIP, address: 10.0.0.3}]}
  - kind: Node
    metadata: {name: d, labels: {kybern.io/ingress: "false"}}
    status: {conditions: [{type: Ready, status: "True"}], addresses: [{type: InternalIP, address: 10.0.0.4}]}
  - {kind: Service, metadata: {name: web, namespace: ns}, spec: {ports: [{name: http, port: 80}]}}
  - kind: Ingress
    apiVersion: networking.k8s.io/v1
    metadata: {name: i, namespace: ns, uid: i, creationTimestamp: "2030-01-02T00:00:00Z"}
    spec:
      ingressClassName: kybern
      rules: [{host: a.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
cases:
  - name: the status lists the addresses of the ready nodes that serve the class
    key: "addresses "
    want:
      - {patch: ingresses.networking.k8s.io ns i /status, with: {status: {loadBalancer: {ingress: [{ip: 10.0.0.1}, {ip: 192.0.2.2}]}}}}
  - name: a class with a node selector
    key: "addresses "
    with: {Ingress i: {spec: {ingressClassName: edge}}}
    want: [{patch: ingresses.networking.k8s.io ns i /status, with: {status: {loadBalancer: {ingress: [{ip: 192.0.2.2}]}}}}]
  - name: another controller's class is ignored
    key: "addresses "
    with: {Ingress i: {spec: {ingressClassName: nginx}}}
    want: []
  - name: an up-to-date status is left alone
    key: "addresses "
    with: {Ingress i: {status: {loadBalancer: {ingress: [{ip: 10.0.0.1}, {ip: 192.0.2.2}]}}}}
    want: []
  - name: the addresses are removed when no node serves the class
    key: "addresses "
    without: [Node a, Node b]
    with: {Ingress i: {status: {loadBalancer: {ingress: [{ip: 10.0.0.1}]}}}}
    want: [{patch: ingresses.networking.k8s.io ns i /status, with: {status: {loadBalancer: {ingress: null}}}}]
  - name: a valid Ingress gets no events
    key: ns/i
    want: []
  - name: an unknown service
    key: ns/i
    without: [Service web]
    want: [{event: 'Warning ServiceNotFound: service "web" not found'}]
  - name: an unknown port
    key: ns/i
    with: {Service web: {spec: {ports: [{name: http, port: 8080}]}}}
    want: [{event: 'Warning ServiceNotFound: service "web" has no port 80'}]
  - name: a service without endpoints
    key: ns/i
    with: {Service web: {spec: {type: ExternalName}}}
    want: [{event: 'Warning UnsupportedBackend: service "web" has no endpoints: it is an ExternalName'}]
  - name: an older Ingress in another namespace owns the host
    key: ns/i
    objects:
      - kind: Ingress
        apiVersion: networking.k8s.io/v1
        metadata: {name: first, namespace: m, uid: f, creationTimestamp: "2030-01-01T00:00:00Z"}
        spec: {ingressClassName: kybern, rules: [{host: a.com}]}
    want: [{event: 'Warning Conflict: host "a.com" belongs to Ingress m/first, which is older'}]
  - name: newer Ingresses and other controllers' Ingresses do not own the host
    key: ns/i
    objects:
      - kind: Ingress
        apiVersion: networking.k8s.io/v1
        metadata: {name: late, namespace: m, uid: f, creationTimestamp: "2030-01-03T00:00:00Z"}
        spec: {ingressClassName: kybern, rules: [{host: a.com}]}
      - kind: Ingress
        apiVersion: networking.k8s.io/v1
        metadata: {name: other, namespace: m, uid: g, creationTimestamp: "2030-01-01T00:00:00Z"}
        spec: {ingressClassName: nginx, rules: [{host: a.com}]}
    want: []
  - name: certificates
    key: ns/i
    objects: [{kind: Secret, metadata: {name: bad, namespace: ns}, data: {tls.crt: eA==, tls.key: eA==}}]
    with: {Ingress i: {spec: {tls: [{hosts: [a.com], secretName: none}, {hosts: [a.com], secretName: bad}]}}}
    want:
      - {event: 'Warning SecretNotFound: secret "none" not found'}
      - {event: 'Warning InvalidCertificate: secret "bad" has no valid certificate: its tls.crt is not PEM'}
  - name: invalid annotations, paths and backends are reported
    key: ns/i
    with:
      Ingress i:
        metadata: {annotations: {kybern.io/sticky-sessions: maybe, kybern.io/rewrite-target: /$1}}
        spec: {rules: [{host: a.com, http: {paths: [{path: "/(", pathType: ImplementationSpecific, backend: {resource: {kind: B, name: b}}}]}}]}
    want:
      - {event: 'Warning InvalidAnnotation: annotation kybern.io/sticky-sessions="maybe": must be true or false'}
      - {}
      - {event: 'Warning UnsupportedBackend: path "/(": only Services can be backends'}
