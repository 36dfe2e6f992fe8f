controller: service-controller
objects:
  - {kind: Node, metadata: {name: a}, status: {addresses: [{type: InternalIP, address: 10.0.0.10}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Node, metadata: {name: b}, status: {addresses: [{type: InternalIP, address: 10.0.0.9}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Service, metadata: {name: web, namespace: shop, uid: w, resourceVersion: "7", creationTimestamp: "2030-01-01T00:00:05Z"}, spec: {type: LoadBalancer, ipFamilies: [IPv4], ports: [{port: 80, protocol: TCP}]}}
  - {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: kybern}, spec: {controller: kybern.io/ingress}}
  - {kind: Ingress, apiVersion: networking.k8s.io/v1, metadata: {name: site, namespace: other}, spec: {ingressClassName: nginx}}
cases:
  - name: the addresses of the nodes
    key: shop/web
    want:
      - patch: services shop web /status
        with: {metadata: {resourceVersion: "7"}, status: {loadBalancer: {ingress: [{ip: 10.0.0.9, ipMode: VIP}, {ip: 10.0.0.10, ipMode: VIP}]}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: once
    key: shop/web
    with: {Service web: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}, {ip: 10.0.0.10}]}}}}
    want: []
  - name: a node that is not ready is left out, and one that is excluded
    key: shop/web
    with:
      Node a: {status: {conditions: [{type: Ready, status: "Unknown"}]}}
      Node b: {metadata: {labels: {node.kubernetes.io/exclude-from-external-load-balancers: ""}}}
      Service web: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}, {ip: 10.0.0.10}]}}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: null}}}}]
  - name: addresses outside go before those inside
    key: shop/web
    with: {Node a: {status: {addresses: [{type: InternalIP, address: 10.0.0.10}, {type: ExternalIP, address: 192.0.2.1}]}}}
    want:
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}, {ip: 192.0.2.1}]}}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: another class is another's
    key: shop/web
    with: {Service web: {spec: {loadBalancerClass: example.com/lb}}}
    want: []
  - name: our class by name
    key: shop/web
    with: {Service web: {spec: {loadBalancerClass: kybern.io/node}}}
    want: [{patch: services shop web /status}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: another type is no load balancer
    key: shop/web
    with: {Service web: {spec: {type: NodePort}}}
    want: []
  - name: local traffic comes to nodes with endpoints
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
  - name: who has it keeps it
    key: shop/web
    objects:
      - {kind: Service, metadata: {name: later, namespace: shop, uid: f, creationTimestamp: "2030-01-01T00:00:09Z"}, spec: {type: LoadBalancer, ports: [{port: 80, protocol: TCP}]}, status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 80/TCP of the nodes belongs to Service shop/later"}]
  - name: other ports are no rivals
    key: shop/web
    objects:
      - {kind: Service, metadata: {name: first, namespace: shop, uid: f, creationTimestamp: "2030-01-01T00:00:01Z"}, spec: {type: LoadBalancer, ports: [{port: 80, protocol: UDP}, {port: 81, protocol: TCP}]}}
    want: [{patch: services shop web /status}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: where the Ingress proxy serves it keeps its ports
    key: shop/web
    with: {Ingress site: {spec: {ingressClassName: kybern}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: ports 80 and 443 of the nodes belong to the Ingress proxy"}]
  - name: and takes them back
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Service web: {spec: {ports: [{port: 443, protocol: TCP}]}, status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}}
    want:
      - {event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: ports 80 and 443 of the nodes belong to the Ingress proxy"}
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: null}}}}
  - name: a node without the proxy has them to give
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Node b: {metadata: {labels: {kybern.io/ingress: "false"}}}
    want:
      - {patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 10.0.0.9}]}}}}
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: the proxy has no other ports
    key: shop/web
    with:
      Ingress site: {spec: {ingressClassName: kybern}}
      Service web: {spec: {ports: [{port: 8080, protocol: TCP}, {port: 443, protocol: UDP}]}}
    want: [{patch: services shop web /status}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: ssh to the nodes is nobody's to take
    key: shop/web
    with: {Service web: {spec: {ports: [{port: 81, protocol: TCP}, {port: 22, protocol: TCP}]}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 22/TCP is reserved for the nodes"}]
  - name: nor is the pods' network
    key: shop/web
    with: {Service web: {spec: {ports: [{port: 8472, protocol: UDP}]}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 8472/UDP is reserved for the nodes"}]
  - name: the kubelet port of a node is reserved
    key: shop/web
    with:
      Node b: {status: {daemonEndpoints: {kubeletEndpoint: {Port: 10250}}}}
      Service web: {spec: {ports: [{port: 10250, protocol: TCP}]}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: port 10250/TCP is reserved for the nodes"}]
  - name: nor the API, wherever it listens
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
