controller: service-account-controller
objects: [{kind: Namespace, metadata: {name: shop, uid: "n"}}]
cases:
  - name: the default account is created
    key: shop
    want: [{create: serviceaccounts shop, object: {metadata: {name: default, namespace: shop}}}]
  - name: an existing account is left alone
    key: shop
    objects: [{kind: ServiceAccount, metadata: {name: default, namespace: shop, uid: s}}]
    want: []
  - name: no account is created in a terminating namespace
    key: shop
    with: {Namespace shop: {metadata: {deletionTimestamp: "2030-01-01T00:00:00Z"}}}
    want: []
