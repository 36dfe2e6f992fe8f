# The client, the workloads and the sites of the training.
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: operator}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: RoleBinding
    metadata: {name: operator}
    roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
    subjects: [{kind: ServiceAccount, name: operator, namespace: default}]
  - {apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {selector: {part-of: shop}, ports: [{name: web, port: 8080}]}}
  - {apiVersion: v1, kind: Service, metadata: {name: queue}, spec: {clusterIP: None, selector: {name: queue}}}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: front}
    spec:
      selector: {matchLabels: {name: front}}
      template:
        metadata: {labels: {name: front, part-of: shop}}
        spec:
          nodeSelector: {kubernetes.io/hostname: node-1}
          terminationGracePeriodSeconds: 1
          containers: [{name: front, image: "kybern.local/web:1", readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: cart, labels: {nodes: simulated}}
    spec:
      selector: {matchLabels: {name: cart}}
      template:
        metadata: {labels: {name: cart, part-of: shop}}
        spec:
          nodeSelector: {kybern.io/hollow: "true"}
          containers: [{name: cart, image: "kybern.local/cart:2.4", resources: {requests: {cpu: 2m, memory: 5M}}}]
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: queue, labels: {nodes: simulated}}
    spec:
      serviceName: queue
      podManagementPolicy: Parallel
      selector: {matchLabels: {name: queue}}
      template:
        metadata: {labels: {name: queue}}
        spec:
          nodeSelector: {kybern.io/hollow: "true"}
          topologySpreadConstraints:
            - {maxSkew: 2, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {name: queue}}}
          containers: [{name: broker, image: "kybern.local/queue:7"}]
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: shop, annotations: {nginx.ingress.kubernetes.io/ssl-redirect: "false"}}
    spec:
      tls: [{hosts: [www.shop.example], secretName: sites}]
      rules:
        - host: www.shop.example
          http:
            paths:
              - {path: /, pathType: Prefix, backend: {service: {name: backend, port: {number: 80}}}}
              - {path: /api, pathType: Prefix, backend: {service: {name: backend, port: {number: 80}}}}
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    metadata: {name: public}
    spec:
      gatewayClassName: kybern
      listeners:
        - {name: web, protocol: HTTP, port: 80, hostname: wiki.example}
        - {name: secure, protocol: HTTPS, port: 443, hostname: wiki.example, tls: {certificateRefs: [{name: sites}]}}
  - apiVersion: gateway.networking.k8s.io/v1
    kind: HTTPRoute
    metadata: {name: wiki}
    spec:
      parentRefs: [{name: public}]
      hostnames: [wiki.example]
      rules:
        - matches: [{path: {value: /api}}]
          filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Tenant, value: wiki}]}}]
          backendRefs: [{name: backend, port: 80}]
        - backendRefs: [{name: backend, port: 80}]
