controller: service-controller
objects:
  - {kind: Node, metadata: {name: a}, status: {addresses: [{type: InternalIP, address: 10.0.0.10}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Node, metadata: {name: b}, status: {addresses: [{type: InternalIP, address: 10.0.0.9}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Service, metadata: {name: web, namespace: shop, uid: w, resourceVersion: "7", creationTimestamp: "2030-01-01T00:00:05Z"}, spec: {type: LoadBalancer, ipFamilies: [IPv4], ports: [{port: 80, protocol: TCP}]}}
  - {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: kybern}, spec: {controller: kybern.io/ingress}}
  - {kind: Ingress, apiVersion: networking.k8s.io/v1, metadata: {name: site, namespace: other}, spec: {ingressClassName: nginx}}
cases:
  - name: a Service gets the addresses of the nodes
    key: shop/web
    want:
      - patch: services shop web /status
        with: {metadata: {resourceVersion: "7"}, status: {loadBalancer: {ingress: [{ip: 10.0.0.9, ipMode: VIP}, {ip: 10.0.0.10, ipMode: VIP}]}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: an up-to-date status is left alone
    key: shop/web
    with: {Service web: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}, {ip: 10.0.0.10}]}}}}
    want: []
  - name: not-ready and excluded nodes are omitted
    key: shop/web
    with:
      Node a: {status: {conditions: [{type: Ready, status: "Unknown"}]}}
      Node b: {metadata: {labels: {node.kubernetes.io/exclude-from-external-load-balancers: ""}}}
      Service web: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}, {ip: 10.0.0.10}]}}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: null}}}}]
  - name: an external address takes precedence over an internal one
    key: shop/web
    with: {Node a: {status: {addresses: [{type: InternalIP, address: 10.0.0.10}, {type: ExternalIP, address: 192.0.2.1}]}}}
    want:
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}, {ip: 192.0.2.1}]}}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: another load balancer class is ignored
    key: shop/web
    with: {Service web: {spec: {loadBalancerClass: example.com/lb}}}
    want: []
  - name: Kybern's own class is served
    key: shop/web
    with: {Service web: {spec: {loadBalancerClass: kybern.io/node}}}
    want: [{patch: services shop web /status}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: other Service types get no addresses
    key: shop/web
    with: {Service web: {spec: {type: NodePort}}}
    want: []
  - name: externalTrafficPolicy Local uses only nodes with endpoints
    key: shop/web
    with: {Service web: {spec: {externalTrafficPolicy: Local}}}
    objects:
      - apiVersion: discovery.k8s.io/v1
        kind: EndpointSlice
        metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}
        addressType: IPv4
        endpoints: [{addresses: [10.42.0.5], nodeName: a, conditions: {ready: true}}, {addresses: [10.42.1.5], nodeName: b, conditions: {ready: false}}]
    want:
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 10.0.0.10}]}}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: a port belongs to the older Service
    key: shop/web
    objects:
      - {kind: Service, metadata: {name: first, namespace: shop, uid: f, creationTimestamp: "2030-01-01T00:00:01Z"}, spec: {type: LoadBalancer, ports: [{port: 80, protocol: TCP}]}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 80/TCP of the nodes belongs to Service shop/first"}]
  - name: a Service that already has a port keeps it
    key: shop/web
    objects:
      - {kind: Service, metadata: {name: later, namespace: shop, uid: f, creationTimestamp: "2030-01-01T00:00:09Z"}, spec: {type: LoadBalancer, ports: [{port: 80, protocol: TCP}]}, status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 80/TCP of the nodes belongs to Service shop/later"}]
  - name: different ports do not conflict
    key: shop/web
    objects:
      - {kind: Service, metadata: {name: first, namespace: shop, uid: f, creationTimestamp: "2030-01-01T00:00:01Z"}, spec: {type: LoadBalancer, ports: [{port: 80, protocol: UDP}, {port: 81, protocol: TCP}]}}
    want: [{patch: services shop web /status}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: the Ingress proxy keeps its ports on the nodes where it serves
    key: shop/web
    with: {Ingress site: {spec: {ingressClassName: kybern}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: ports 80 and 443 of the nodes belong to the Ingress proxy"}]
  - name: the Ingress proxy takes its ports back from a Service
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Service web: {spec: {ports: [{port: 443, protocol: TCP}]}, status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}}
    want:
      - {event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: ports 80 and 443 of the nodes belong to the Ingress proxy"}
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: null}}}}
  - name: ports 80 and 443 are available on a node without the proxy
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Node b: {metadata: {labels: {kybern.io/ingress: "false"}}}
    want:
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: the Ingress proxy keeps its ports, even if they are not the defaults
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Node a: {metadata: {annotations: {kybern.io/ingress-ports: "8080,8443"}}}
      Node b: {metadata: {annotations: {kybern.io/ingress-ports: "8080,8443"}}}
      Service web: {spec: {ports: [{port: 8443, protocol: TCP}]}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: ports 8080 and 8443 of the nodes belong to the Ingress proxy"}]
  - name: ports 80 and 443 are available on a node whose proxy uses other ports
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Node a: {metadata: {annotations: {kybern.io/ingress-ports: "invalid"}}}
      Node b: {metadata: {annotations: {kybern.io/ingress-ports: "8080,8443"}}}
    want:
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: the proxy reserves no other ports
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Service web: {spec: {ports: [{port: 8080, protocol: TCP}, {port: 443, protocol: UDP}]}}
    want: [{patch: services shop web /status}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: the SSH port is reserved
    key: shop/web
    with: {Service web: {spec: {ports: [{port: 81, protocol: TCP}, {port: 22, protocol: TCP}]}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 22/TCP is reserved for the nodes"}]
  - name: the VXLAN port is reserved
    key: shop/web
    with: {Service web: {spec: {ports: [{port: 8472, protocol: UDP}]}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 8472/UDP is reserved for the nodes"}]
  - name: the peer port of a server is reserved, even if it is not the default
    key: shop/web
    with: {Service web: {spec: {ports: [{port: 2390, protocol: TCP}]}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 2390/TCP is reserved for the nodes"}]
  - name: the kubelet port of a node is reserved
    key: shop/web
    with:
      Node b: {status: {daemonEndpoints: {kubeletEndpoint: {Port: 10250}}}}
      Service web: {spec: {ports: [{port: 10250, protocol: TCP}]}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 10250/TCP is reserved for the nodes"}]
  - name: the API port is reserved, even if it is not the default
    key: shop/web
    with: {Service web: {spec: {ports: [{port: 7443, protocol: TCP}]}}}
    objects:
      - apiVersion: discovery.k8s.io/v1
        kind: EndpointSlice
        metadata: {name: kubernetes, namespace: default, labels: {kubernetes.io/service-name: kubernetes}}
        addressType: IPv4
        endpoints: [{addresses: [10.0.0.9]}]
        ports: [{name: https, port: 7443, protocol: TCP}]
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 7443/TCP is reserved for the nodes"}]
