controller: ingress-controller
definitions:
  - spec:
      group: traefik.io
      scope: Namespaced
      names: &names {plural: ingressroutes, singular: ingressroute, kind: IngressRoute, listKind: IngressRouteList}
      versions: [{name: v1alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
    status: {acceptedNames: *names, conditions: [{type: NamesAccepted, status: "True"}, {type: Established, status: "True"}]}
objects:
  - {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: traefik}, spec: {controller: kybern.io/traefik}}
  - kind: IngressRoute
    apiVersion: traefik.io/v1alpha1
    metadata: {name: r, namespace: ns}
    spec: {routes: [{match: "Host(`a.com`)", middlewares: [{name: login}], services: [{name: web, port: 80}]}]}
cases:
  - name: an IngressRoute claims its host
    key: "hosts "
    want: [{create: configmaps kube-system, object: {metadata: {name: kybern-ingress-hosts}, data: {ns: "a.com\n"}}}]
  - name: it claims nothing while Traefik serves it
    key: "hosts "
    with: {IngressClass traefik: {spec: {controller: traefik.io/ingress-controller}}}
    want: []
  - name: a refused route is reported
    key: "traefik "
    want: [{event: 'Warning NotServed: it answers 404: Middleware "login" does not exist'}, {requeue: 1800}]
