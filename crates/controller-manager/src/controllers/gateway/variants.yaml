# The states among which tests.rs chooses for each object. Null deletes the object.
gatewayclasses /c: [&class {spec: {controllerName: kybern.io/gateway}}, *class, *class, {spec: {controllerName: other}}, null]
namespaces /b: [{metadata: {labels: {team: b}}}, {metadata: {}}]
gateways a/g: &gateways
  - spec:
      gatewayClassName: c
      allowedListeners: &team {namespaces: {from: Selector, selector: {matchLabels: {team: b}}}}
      listeners: [{name: web, protocol: HTTP, port: 80, allowedRoutes: &all {namespaces: {from: All}}}]
  - spec:
      gatewayClassName: c
      allowedListeners: *all
      listeners: [{name: web, protocol: HTTP, port: 80, hostname: a.test, allowedRoutes: *team}, {name: ssh, protocol: HTTP, port: 22}]
  - null
gateways b/g: *gateways
listenersets b/s:
  - spec: {parentRef: &g {name: g, namespace: a}, listeners: [{name: own, protocol: HTTP, port: 80, hostname: b.test, allowedRoutes: *all}]}
  - spec: {parentRef: {name: g}, listeners: [{name: own, protocol: HTTP, port: 80}]}
  - null
httproutes a/r: &routes
  - spec: {parentRefs: [*g], rules: [&local {backendRefs: [{name: web, port: 80}]}]}
  - spec: {parentRefs: [*g], rules: [&remote {backendRefs: [{name: web, namespace: b, port: 80}]}]}
  - spec: {parentRefs: [*g], rules: [{filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: te}]}}]}]}
  - spec: {parentRefs: [&set {kind: ListenerSet, name: s, namespace: b}], rules: [*remote]}
  - spec: {parentRefs: [*set, {name: g}], hostnames: [b.test], rules: [*local]}
  - spec: {parentRefs: [*g], rules: [*remote, {matches: [{path: {type: RegularExpression, value: /a}}]}]}
  - spec: {parentRefs: [*g], rules: [*remote, {matches: [{path: {type: RegularExpression, value: (}}]}]}
  - null
httproutes a/s: *routes
httproutes b/r: *routes
grpcroutes a/r: *routes
services a/web: &services [{spec: {ports: [{port: 80}]}}, {spec: {ports: [{port: 81}]}}, null]
services b/web: *services
referencegrants b/grant: [{spec: {from: [{kind: HTTPRoute, namespace: a}], to: [{kind: Service}]}}, null]
backendtlspolicies b/p: &policies [{spec: {targetRefs: [{name: web}], validation: {wellKnownCACertificates: System}}}, null]
backendtlspolicies b/q: *policies
