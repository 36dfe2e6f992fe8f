controller: tokens-controller
objects:
  - {kind: ServiceAccount, metadata: {name: robot, namespace: shop, uid: r}}
  - {kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop}, data: {ca.crt: CA}}
  - {kind: Secret, type: kubernetes.io/service-account-token, metadata: {name: key, namespace: shop, uid: s, resourceVersion: "3", annotations: {kubernetes.io/service-account.name: robot}}}
cases:
  - name: an empty token secret is populated
    key: shop/key
    want:
    - patch: secrets shop key
      with:
        metadata: {resourceVersion: "3", annotations: {kubernetes.io/service-account.uid: r}}
        data: {token: c2hvcC9yb2JvdCBpbiBrZXk=, ca.crt: Q0E=, namespace: c2hvcA==}
  - name: existing data is kept, and an outdated CA is updated
    key: shop/key
    with: {Secret key: {metadata: {annotations: {kubernetes.io/service-account.uid: r}}, data: {token: bWluZQ==, ca.crt: b2xk, namespace: c2hvcA==}}}
    want: [{patch: secrets shop key, with: {data: {ca.crt: Q0E=}, metadata: {resourceVersion: "3"}}}]
  - name: a complete secret is left alone
    key: shop/key
    with: {Secret key: {metadata: {annotations: {kubernetes.io/service-account.uid: r}}, data: {token: bWluZQ==, ca.crt: Q0E=, namespace: c2hvcA==}}}
    want: []
  - name: the secret is deleted once the server confirms that its account is gone
    key: shop/key
    without: [ServiceAccount robot]
    want: [{require-absent: serviceaccounts shop robot}, {delete: secrets shop key, uid: s}]
  - name: a recreated account with the same name does not keep the secret
    key: shop/key
    with: {Secret key: {metadata: {annotations: {kubernetes.io/service-account.uid: former}}}}
    want: [{require-absent: serviceaccounts shop robot former}, {delete: secrets shop key, uid: s}]
  - name: other secrets are ignored
    key: shop/key
    with: {Secret key: {type: Opaque}}
    want: []
  - name: an empty UID annotation matches the account
    key: shop/key
    with: {Secret key: {metadata: {annotations: {kubernetes.io/service-account.uid: ""}}}}
    want: [{patch: secrets shop key, with: {metadata: {annotations: {kubernetes.io/service-account.uid: r}}, data: {token: c2hvcC9yb2JvdCBpbiBrZXk=}}}]
  - name: a namespace that the user has set is kept
    key: shop/key
    with: {Secret key: {metadata: {annotations: {kubernetes.io/service-account.uid: r}}, data: {token: bWluZQ==, ca.crt: Q0E=, namespace: b2xk}}}
    want: []
  - name: a deleted secret is removed from its account
    key: deleted shop/robot:key
    without: [Secret key]
    with: {ServiceAccount robot: {secrets: [{name: key}, {name: other}]}}
    want: [{patch: serviceaccounts shop robot, with: {secrets: [{name: other}]}}]
  - name: a recreated secret stays listed in its account
    key: deleted shop/robot:key
    with: {ServiceAccount robot: {secrets: [{name: key}]}}
    want: []
