controller: service-controller
objects:
  - {kind: ConfigMap, metadata: {name: kybern-load-balancer, namespace: kube-system, uid: c}, data: {default: 192.0.2.10-192.0.2.12, dmz: 198.51.100.0/30}}
  - {kind: Node, metadata: {name: a}, status: {addresses: [{type: InternalIP, address: 192.0.2.10}], conditions: [{type: Ready, status: "True"}]}}
  - {kind: Service, metadata: {name: first, namespace: shop, uid: f, creationTimestamp: "2030-01-01T00:00:01Z", annotations: {}}, spec: {type: LoadBalancer, ipFamilies: [IPv4], ports: [{port: 80, protocol: TCP}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.11}]}, conditions: [{type: kybern.io/Announced, status: "True", reason: AddressOfPool, message: "One node at a time announces the load balancer's addresses", lastTransitionTime: "2030-01-01T00:00:00Z"}, {type: kybern.io/PortsAssigned, status: "True", reason: AddressOfPool, message: 80/TCP, lastTransitionTime: "2030-01-01T00:00:00Z"}]}}
  - {kind: Service, metadata: {name: web, namespace: shop, uid: w, resourceVersion: "7", creationTimestamp: "2030-01-01T00:00:05Z", annotations: {}}, spec: {type: LoadBalancer, ipFamilies: [IPv4], ports: [{port: 80, protocol: TCP}]}}
cases:
  - name: a Service gets the first free address that no node has, and the Announced condition
    key: shop/web
    want:
      - patch: services shop web /status
        with:
          status:
            loadBalancer: {ingress: [{ip: 192.0.2.12, ipMode: VIP}]}
            conditions: [{type: kybern.io/Announced, status: "True", lastTransitionTime: "2030-01-01T00:00:00Z"}, {type: kybern.io/PortsAssigned}]
      - {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}
  - name: a Service keeps its address
    key: shop/first
    want: []
  - name: a Service keeps its address when a lower one becomes free
    key: shop/first
    with: {Node a: {status: {addresses: [{type: InternalIP, address: 203.0.113.1}]}}}
    want: []
  - name: an exhausted pool leaves a Service pending, with an event
    key: shop/web
    with: {ConfigMap kybern-load-balancer: {data: {default: 192.0.2.10-192.0.2.11}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: no pool of the config map kube-system/kybern-load-balancer for this Service has a free address"}]
  - name: a requested pool
    key: shop/web
    with: {Service web: {metadata: {annotations: {metallb.io/address-pool: dmz}}}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 198.51.100.1}]}}}}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: a requested pool that does not exist
    key: shop/web
    with: {Service web: {metadata: {annotations: {kybern.io/load-balancer-pool: lan}}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: there is no pool lan in the config map kube-system/kybern-load-balancer"}]
  - name: a requested address from any pool
    key: shop/web
    with: {Service web: {spec: {loadBalancerIP: 198.51.100.2}}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 198.51.100.2}]}}}}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: a requested address that belongs to another Service
    key: shop/web
    with: {Service web: {metadata: {annotations: {kybern.io/load-balancer-ips: 192.0.2.11}}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: 192.0.2.11 belongs to Service shop/first"}]
  - name: a requested address that is in no pool
    key: shop/web
    with: {Service web: {spec: {loadBalancerIP: 203.0.113.9}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: 203.0.113.9 is not in a pool of the config map kube-system/kybern-load-balancer"}]
  - name: two Services that request the same address share it if their ports differ
    key: shop/web
    with:
      Service first: {spec: {loadBalancerIP: 192.0.2.11}}
      Service web: {spec: {loadBalancerIP: 192.0.2.11, ports: [{port: 80, protocol: UDP}]}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 192.0.2.11}]}}}}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: an address is not shared with externalTrafficPolicy Local
    key: shop/web
    with:
      Service first: {spec: {loadBalancerIP: 192.0.2.11, externalTrafficPolicy: Local}}
      Service web: {spec: {loadBalancerIP: 192.0.2.11, ports: [{port: 80, protocol: UDP}]}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: 192.0.2.11 belongs to Service shop/first"}]
  - name: if two Services have the same address, the older one keeps it
    key: shop/web
    with: {Service web: {status: {loadBalancer: {ingress: [{ip: 192.0.2.11}]}}}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 192.0.2.12}]}}}}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: an address that another Service requests is not assigned
    key: shop/web
    with: {Service first: {spec: {loadBalancerIP: 192.0.2.12}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: no pool of the config map kube-system/kybern-load-balancer for this Service has a free address"}]
  - name: both families
    key: shop/web
    with:
      ConfigMap kybern-load-balancer: {data: {default: "192.0.2.12, 2001:db8::10/127"}}
      Service web: {spec: {ipFamilies: [IPv4, IPv6]}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 192.0.2.12}, {ip: "2001:db8::10"}]}}}}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: the class kybern.io/node gets the nodes' addresses
    key: shop/web
    with: {Service web: {spec: {loadBalancerClass: kybern.io/node}}}
    want: [{patch: services shop web /status, with: {status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}}}}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: the class kybern.io/pool without a pool
    key: shop/web
    without: [ConfigMap kybern-load-balancer]
    with: {Service web: {spec: {loadBalancerClass: kybern.io/pool}}}
    want: [{event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: no pool of the config map kube-system/kybern-load-balancer for this Service has a free address"}]
  - name: without pools, a Service gets the nodes' addresses and no Announced condition
    key: shop/first
    without: [ConfigMap kybern-load-balancer]
    want: [{patch: services shop first /status, with: {status: {loadBalancer: {ingress: [{ip: 192.0.2.10}]}, conditions: [{type: kybern.io/PortsAssigned}]}}}, {event: "Normal EnsuredLoadBalancer: Ensured load balancer"}]
  - name: an invalid ConfigMap does not remove assigned addresses
    key: shop/first
    with: {ConfigMap kybern-load-balancer: {data: {default: 192.0.2.10-192.0.2}}}
    want: []
  - name: an invalid ConfigMap is reported
    key: config /
    with: {ConfigMap kybern-load-balancer: {data: {default: "192.0.2.10-192.0.2"}}}
    want: [{event: "Warning InvalidPool: pool default: 192.0.2.10-192.0.2: must be like 192.168.1.240-192.168.1.250 or 192.168.1.240/28"}]
  - name: an older Service cannot take a port on a shared address by adding it later
    key: shop/first
    with:
      Service first: {spec: {loadBalancerIP: 192.0.2.11, ports: [{port: 80}, {port: 443}]}}
      Service web: {spec: {loadBalancerIP: 192.0.2.11, ports: [{port: 443}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.11}]}}}
    want:
      - {event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: 192.0.2.11 belongs to Service shop/web"}
      - {patch: services shop first /status, with: {status: {loadBalancer: {ingress: null}}}}
  - name: another namespace needs consent to share an address
    key: tenant/web
    with:
      Service first: &host {spec: {loadBalancerIP: 192.0.2.11}}
      Service web: &asks {metadata: {namespace: tenant, annotations: {kybern.io/allow-shared-ip: a}}, spec: &guest-spec {loadBalancerIP: 192.0.2.11, ports: [{port: 443}]}}
    want: [&no-consent {event: "Warning SyncLoadBalancerFailed: Error syncing load balancer: 192.0.2.11 belongs to Service shop/first; to share it, give both Services the same annotation kybern.io/allow-shared-ip"}]
  - name: two missing keys are no consent
    key: tenant/web
    with: {Service first: *host, Service web: {metadata: {namespace: tenant}, spec: *guest-spec}}
    want: [*no-consent]
  - name: namespaces share an address with the same key
    key: tenant/web
    with: {Service first: {<<: *host, metadata: {annotations: {metallb.io/allow-shared-ip: a}}}, Service web: *asks}
    want: [{with: {status: {loadBalancer: {ingress: [{ip: 192.0.2.11}]}}}}, {}]
  - name: an address that an older release has shared stays shared
    key: tenant/web
    with:
      Service first: *host
      Service web: &guest
        metadata: {namespace: tenant, creationTimestamp: "2020-01-01T00:00:00Z"}
        spec: *guest-spec
        status:
          loadBalancer: {ingress: [{ip: 192.0.2.11}]}
          conditions:
            - {type: kybern.io/Announced, status: "True", reason: AddressOfPool, message: "One node at a time announces the load balancer's addresses", lastTransitionTime: "2030-01-01T00:00:09Z"}
            - {type: kybern.io/PortsAssigned, status: "True", reason: AddressOfPool, message: 443/TCP, lastTransitionTime: "2030-01-01T00:00:09Z"}
    want: []
  - name: without consent, it gets no further port
    key: tenant/web
    with: {Service first: *host, Service web: {<<: *guest, spec: {loadBalancerIP: 192.0.2.11, ports: [{port: 443}, {port: 25}]}}}
    want: [*no-consent, {with: {status: {loadBalancer: {ingress: null}}}}]
  - name: the first holder keeps its address when it adds the port of another namespace
    key: shop/first
    with: &contested {Service first: {spec: {loadBalancerIP: 192.0.2.11, ports: [{port: 80}, {port: 443}]}}, Service web: *guest}
    want: [{with: {status: {conditions: [{}, {message: "80/TCP, 443/TCP"}]}}}]
  - name: the later holder then loses the address, although it is older
    key: tenant/web
    with: *contested
    want: [{}, {with: {status: {loadBalancer: {ingress: null}}}}]
  - name: a Service that moves to another address is a new holder there
    key: tenant/web
    with: {Service web: {<<: *guest, spec: {loadBalancerIP: 192.0.2.12}}}
    want: [{with: {status: {conditions: [{lastTransitionTime: "2030-01-01T00:00:00Z"}, {}]}}}, {}]
