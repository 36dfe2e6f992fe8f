controller: service-account-controller
objects: [{kind: Namespace, metadata: {name: shop, uid: "n"}}]
cases:
  - name: every namespace has one
    key: shop
    want: [{create: serviceaccounts shop, object: {metadata: {name: default, namespace: shop}}}]
  - name: there is one
    key: shop
    objects: [{kind: ServiceAccount, metadata: {name: default, namespace: shop, uid: s}}]
    want: []
  - name: not in a namespace that goes
    key: shop
    with: {Namespace shop: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
