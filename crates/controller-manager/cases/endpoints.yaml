controller: endpoint-controller
objects:
  - {kind: Service, metadata: {name: web, namespace: shop, uid: s, labels: {team: a}}, spec: {selector: {app: web}, clusterIP: 10.43.0.9, ports: [{name: http, port: 80, targetPort: web, protocol: TCP}]}}
  - {kind: Pod, metadata: {name: a, namespace: shop, uid: a, labels: {app: web}}, spec: {nodeName: n1, containers: [{name: c, ports: [{name: web, containerPort: 8080, protocol: TCP}]}]}, status: {phase: Running, podIPs: [{ip: 10.42.0.5}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: b, namespace: shop, uid: b, labels: {app: web}}, spec: {nodeName: n2, containers: [{name: c, ports: [{name: web, containerPort: 8080, protocol: TCP}]}]}, status: {phase: Running, podIPs: [{ip: 10.42.1.5}]}}
cases:
  - name: ready and not-ready addresses are listed with the pods' target port
    key: shop/web
    want:
      - create: endpoints shop
        object:
          metadata: {name: web, labels: {team: a, endpoints.kubernetes.io/managed-by: endpoint-controller}}
          subsets:
            - addresses: [{ip: 10.42.0.5, nodeName: n1, targetRef: {kind: Pod, name: a, uid: a}}]
              notReadyAddresses: [{ip: 10.42.1.5}]
              ports: [{name: http, port: 8080, protocol: TCP}]
  - name: addresses have the primary IP family of the service
    key: shop/web
    with:
      Service web: {spec: {clusterIP: "fd00:43::9", ipFamilies: [IPv6, IPv4]}}
      Pod a: {status: {podIPs: [{ip: 10.42.0.5}, {ip: "fd00:42::5"}]}}
    want: [{create: endpoints shop, object: {subsets: [{addresses: [{ip: "fd00:42::5"}]}]}}]
  - name: terminating and terminated pods are omitted
    key: shop/web
    with:
      Pod a: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}
      Pod b: {status: {phase: Succeeded}}
    want: [{create: endpoints shop, object: {metadata: {name: web}}}]
  - name: a service without a selector is ignored
    key: shop/web
    with: {Service web: {spec: {selector: null}}}
    want: []
  - name: endpoints are deleted with their service
    key: shop/gone
    objects: [{kind: Endpoints, metadata: {name: gone, namespace: shop, uid: e, labels: {endpoints.kubernetes.io/managed-by: endpoint-controller}}}]
    want: [{delete: endpoints shop gone, uid: e}]
  - name: manually created endpoints are kept
    key: shop/gone
    objects: [{kind: Endpoints, metadata: {name: gone, namespace: shop, uid: e}}]
    want: []
  - name: the endpoints of a service that is being deleted are still maintained
    key: shop/web
    with: {Service web: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: [{create: endpoints shop}]
  - name: manually created endpoints are deleted with their service
    key: deleted shop/gone
    objects: [{kind: Endpoints, metadata: {name: gone, namespace: shop, uid: e}}]
    want: [{require-absent: services shop gone}, {delete: endpoints shop gone, uid: e}]
  - name: a pod that has none of the named ports is omitted
    key: shop/web
    with: {Pod b: {spec: {containers: [{name: c}]}}}
    want: [{create: endpoints shop, object: {subsets: [{addresses: [{ip: 10.42.0.5}]}]}}]
  - name: a headless service without ports lists its pods
    key: shop/web
    with: {Service web: {spec: {clusterIP: "None", ports: null}}}
    want: [{create: endpoints shop, object: {subsets: [{addresses: [{ip: 10.42.0.5}]}]}}]
  - name: the first trigger time is the creation of the service
    key: shop/web
    with: {Service web: {metadata: {creationTimestamp: "2030-01-01T00:00:01Z"}}}
    want: [{create: endpoints shop, object: {metadata: {annotations: {endpoints.kubernetes.io/last-change-trigger-time: "2030-01-01T00:00:01Z"}}}}]
  - name: a change of readiness sets the trigger time
    key: shop/web
    with: {Pod a: {status: {conditions: [{type: Ready, status: "False", lastTransitionTime: "2030-01-01T00:00:07Z"}]}}}
    objects:
      - kind: Endpoints
        metadata: {name: web, namespace: shop, uid: e, annotations: {endpoints.kubernetes.io/last-change-trigger-time: "2030-01-01T00:00:01Z"}, labels: {team: a, endpoints.kubernetes.io/managed-by: endpoint-controller}}
        subsets:
          - addresses: [{ip: 10.42.0.5, nodeName: n1, targetRef: {kind: Pod, namespace: shop, name: a, uid: a}}]
            notReadyAddresses: [{ip: 10.42.1.5, nodeName: n2, targetRef: {kind: Pod, namespace: shop, name: b, uid: b}}]
            ports: [{name: http, port: 8080, protocol: TCP}]
    want: [{patch: endpoints shop web, with: {metadata: {annotations: {endpoints.kubernetes.io/last-change-trigger-time: "2030-01-01T00:00:07Z"}}}}]
  - name: a change without a known time removes the trigger time
    key: shop/web
    without: [Pod a]
    objects:
      - kind: Endpoints
        metadata: {name: web, namespace: shop, uid: e, annotations: {endpoints.kubernetes.io/last-change-trigger-time: "2030-01-01T00:00:01Z"}, labels: {team: a, endpoints.kubernetes.io/managed-by: endpoint-controller}}
        subsets:
          - addresses: [{ip: 10.42.0.5, nodeName: n1, targetRef: {kind: Pod, namespace: shop, name: a, uid: a}}]
            notReadyAddresses: [{ip: 10.42.1.5, nodeName: n2, targetRef: {kind: Pod, namespace: shop, name: b, uid: b}}]
            ports: [{name: http, port: 8080, protocol: TCP}]
    want: [{patch: endpoints shop web, with: {metadata: {annotations: null}}}]
  - name: the trigger time alone causes no write
    key: shop/web
    with: {Pod a: {status: {conditions: [{type: Ready, status: "True", lastTransitionTime: "2030-01-01T00:00:07Z"}]}}}
    objects:
      - kind: Endpoints
        metadata: {name: web, namespace: shop, uid: e, annotations: {endpoints.kubernetes.io/last-change-trigger-time: "2030-01-01T00:00:01Z"}, labels: {team: a, endpoints.kubernetes.io/managed-by: endpoint-controller}}
        subsets:
          - addresses: [{ip: 10.42.0.5, nodeName: n1, targetRef: {kind: Pod, namespace: shop, name: a, uid: a}}]
            notReadyAddresses: [{ip: 10.42.1.5, nodeName: n2, targetRef: {kind: Pod, namespace: shop, name: b, uid: b}}]
            ports: [{name: http, port: 8080, protocol: TCP}]
    want: []
