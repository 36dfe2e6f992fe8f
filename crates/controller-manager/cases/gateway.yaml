controller: gateway-controller
definitions:
  - spec:
      group: gateway.networking.k8s.io
      scope: Cluster
      names: &class {plural: gatewayclasses, singular: gatewayclass, kind: GatewayClass, listKind: GatewayClassList}
      versions: &versions [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
    status: {acceptedNames: *class, conditions: &established [{type: NamesAccepted, status: "True"}, {type: Established, status: "True"}]}
  - spec: {group: gateway.networking.k8s.io, scope: Namespaced, versions: *versions, names: &gateway {plural: gateways, singular: gateway, kind: Gateway, listKind: GatewayList}}
    status: {acceptedNames: *gateway, conditions: *established}
  - spec: {group: gateway.networking.k8s.io, scope: Namespaced, versions: *versions, names: &route {plural: httproutes, singular: httproute, kind: HTTPRoute, listKind: HTTPRouteList}}
    status: {acceptedNames: *route, conditions: *established}
  - spec: {group: gateway.networking.k8s.io, scope: Namespaced, versions: *versions, names: &set {plural: listenersets, singular: listenerset, kind: ListenerSet, listKind: ListenerSetList}}
    status: {acceptedNames: *set, conditions: *established}
objects:
  - {kind: Node, metadata: {name: a}}
  - {kind: GatewayClass, apiVersion: gateway.networking.k8s.io/v1, metadata: {name: kybern}, spec: {controllerName: kybern.io/gateway}}
  - kind: Gateway
    apiVersion: gateway.networking.k8s.io/v1
    metadata: {name: g, namespace: ns, uid: g, generation: 3}
    spec: {gatewayClassName: kybern, infrastructure: {labels: {team: a}}, listeners: [{name: web, protocol: HTTP, port: 80}]}
  - {kind: HTTPRoute, apiVersion: gateway.networking.k8s.io/v1, metadata: {name: r, namespace: ns}, spec: {parentRefs: [{name: g}], hostnames: [a.test]}}
  - kind: Service
    metadata:
      name: gateway-g
      namespace: ns
      labels: {gateway.networking.k8s.io/gateway-name: g, service.kubernetes.io/service-proxy-name: kybern-gateway, team: a, added: later}
      annotations: {gateway.kybern.io/propagated-keys: "gateway.networking.k8s.io/gateway-name,service.kubernetes.io/service-proxy-name,team"}
      ownerReferences: [{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, name: g, uid: g, controller: true}]
    spec:
      type: LoadBalancer
      allocateLoadBalancerNodePorts: false
      externalTrafficPolicy: Cluster
      ipFamilyPolicy: PreferDualStack
      ports: [{name: http-80, port: 80, targetPort: 80, protocol: TCP}]
    status: {loadBalancer: {ingress: [{ip: 10.0.0.1}]}}
cases:
  - {name: the default class is created, key: "class ", without: [GatewayClass kybern], want: [{object: {metadata: {name: kybern}}}]}
  - {name: a Service that is up to date is not written, key: ns/g, want: []}
  - name: a new Service gets the Gateway's labels, and only the ports that are free
    key: ns/g
    without: [Service gateway-g]
    objects: [{kind: Service, metadata: {name: db, namespace: m}, spec: {type: LoadBalancer, ports: [{port: 5432}]}, status: {loadBalancer: {ingress: [{ip: 10.0.0.1}]}}}]
    with: {Gateway g: {spec: {listeners: [{name: a, protocol: TCP, port: 22}, {name: b, protocol: TCP, port: 443}, {name: c, protocol: TCP, port: 5432}, {name: d, protocol: UDP, port: 443}]}}}
    want: [{create: services ns, object: {metadata: {name: gateway-g, labels: {team: a}}, spec: {ports: [{name: udp-443}]}}}]
  - name: a label that the Gateway has lost is removed
    key: ns/g
    with: {Gateway g: {spec: {infrastructure: null}}}
    want: [{patch: services ns gateway-g, with: {metadata: {labels: {team: null}}}}]
  - name: a Gateway that moves to another class loses its Service
    key: ns/g
    with: {Gateway g: {spec: {gatewayClassName: other}}}
    want: [{delete: services ns gateway-g}]
  - name: a user's Service with the same name is left alone
    key: ns/g
    with: {Service gateway-g: {metadata: {labels: null, ownerReferences: null}}}
    want: []
  - {name: routes claim their hosts, key: "hosts ", want: [{create: configmaps kube-system, object: {data: {ns: "a.test\n"}}}]}
  - name: a rejected listener keeps its hosts, and gains none
    key: "hosts "
    objects: [{kind: ConfigMap, metadata: {name: kybern-ingress-hosts, namespace: kube-system}, data: {ns: a.test}}]
    with:
      Gateway g: {spec: {listeners: [{name: web, protocol: HTTP, port: 22}]}}
      HTTPRoute r: {spec: {hostnames: [a.test, new.test]}}
    want: [{create: configmaps kube-system, object: {data: {ns: "a.test\n"}}}]
  - name: a route for another namespace's host gets an event
    key: "hosts "
    objects:
      - {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: own}, spec: {controller: kybern.io/ingress}}
      - {kind: Ingress, apiVersion: networking.k8s.io/v1, metadata: {name: i, namespace: other}, spec: {ingressClassName: own, rules: [{host: a.test}]}}
    want:
      - {event: 'Warning Conflict: on the ports of Ingresses, host "a.test" belongs to Ingress other/i'}
      - {create: configmaps kube-system}
  - name: statuses are written
    key: "status "
    want:
      - batch:
          - {with: {status: {conditions: [{reason: Accepted}]}}}
          - {with: {status: {addresses: [{value: 10.0.0.1}], listeners: [{attachedRoutes: 1}], conditions: [{observedGeneration: 3}, {reason: Programmed}, {reason: ResolvedRefs}]}}}
  - name: a status that was not written is tried again
    key: httproutes ns/r
    before: [0]
    want: [{batch: [{with: {status: {parents: [{controllerName: kybern.io/gateway}]}}}]}]
  - name: a route whose status is up to date is not written
    key: httproutes ns/r
    with: &accepted
      HTTPRoute r:
        metadata: {generation: 1}
        status:
          parents:
            - parentRef: {name: g}
              controllerName: kybern.io/gateway
              conditions:
                - {type: Accepted, reason: Accepted, status: "True", message: "", observedGeneration: 1, lastTransitionTime: "2030-01-01T00:00:00Z"}
                - {type: ResolvedRefs, reason: ResolvedRefs, status: "True", message: "", observedGeneration: 1, lastTransitionTime: "2030-01-01T00:00:00Z"}
    want: []
  - name: an unchanged route gets a new status when its Gateway is deleted
    key: httproutes ns/r
    with: *accepted
    before: [0]
    deleted: [Gateway g]
    want: [{batch: [{with: {status: {parents: []}}}]}]
  - name: one node's own ports take no port from a Gateway
    key: ns/g
    objects: [{kind: Node, metadata: {name: b, annotations: {kybern.io/ingress-ports: "443,80"}}, status: {daemonEndpoints: {kubeletEndpoint: {Port: 80}}}}]
    want: []
  - name: a listener reserves its host name, but no wildcard
    key: "hosts "
    without: [HTTPRoute r]
    with: &reserving
      Gateway g:
        spec:
          allowedListeners: &all {namespaces: {from: All}}
          listeners: [{name: a, protocol: HTTP, port: 80, hostname: pay.test, allowedRoutes: *all}, {name: b, protocol: HTTP, port: 80, hostname: "*.test"}]
    want: [{create: configmaps kube-system, object: {data: {ns: "pay.test\n"}}}]
  - name: a namespace keeps a listener's host while its route is away
    key: "hosts "
    with: *reserving
    objects: [{kind: ConfigMap, metadata: {name: kybern-ingress-hosts, namespace: kube-system}, data: {shop: pay.test}}]
    want: [{create: configmaps kube-system, object: {data: {ns: "a.test\n", shop: "pay.test\n"}}}]
  - name: a reserved host does not change hands when a route attaches
    key: "hosts "
    with: {<<: *reserving, HTTPRoute r: {metadata: {namespace: shop}, spec: {parentRefs: [{name: g, namespace: ns}], hostnames: [pay.test]}}}
    objects: [{kind: ConfigMap, metadata: {name: kybern-ingress-hosts, namespace: kube-system}, data: {ns: pay.test}}]
    want: [{create: configmaps kube-system, object: {data: {ns: "pay.test\n"}}}]
  - name: a ListenerSet for another namespace's host gets an event
    key: "hosts "
    with: *reserving
    objects:
      - {kind: ConfigMap, metadata: {name: kybern-gateway-hosts, namespace: kube-system}, data: {ns: "a.test\npay.test\n"}}
      - {kind: ListenerSet, apiVersion: gateway.networking.k8s.io/v1, metadata: {name: s, namespace: tenant}, spec: {parentRef: {name: g, namespace: ns}, listeners: [{name: a, protocol: HTTP, port: 80, hostname: a.test}]}}
    want: [{event: 'Warning Conflict: on the ports of Ingresses, host "a.test" belongs to namespace ns'}]
