controller: root-ca-cert-publisher
objects: [{kind: Namespace, metadata: {name: shop, uid: "n"}}]
cases:
  - name: it is published
    key: shop
    want: [{create: configmaps shop, object: {metadata: {name: kube-root-ca.crt}, data: {ca.crt: CA}}}]
  - name: a changed one is put right
    key: shop
    objects:
    - {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA}}
    - {kind: ConfigMap, metadata: {name: extension-apiserver-authentication, namespace: kube-system}, data: {client-ca-file: KUBELETS}}
    - {kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop, resourceVersion: "3"}, data: {ca.crt: other, more: x}}
    want: [{patch: configmaps shop kube-root-ca.crt, with: {data: {ca.crt: "CA\nKUBELETS", more: null}, metadata: {resourceVersion: "3"}}}]
  - name: a right one is left alone
    key: shop
    objects:
    - {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA}}
    - {kind: ConfigMap, metadata: {name: extension-apiserver-authentication, namespace: kube-system}, data: {client-ca-file: KUBELETS}}
    - {kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop}, data: {ca.crt: "CA\nKUBELETS"}}
    want: []
  - name: a new one contains the CA of the kubelet ports, so that metrics-server can verify them
    key: shop
    objects:
    - {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: "CA\n"}}
    - {kind: ConfigMap, metadata: {name: extension-apiserver-authentication, namespace: kube-system}, data: {client-ca-file: "KUBELETS\n"}}
    want: [{create: configmaps shop, object: {metadata: {name: kube-root-ca.crt}, data: {ca.crt: "CA\nKUBELETS\n"}}}]
  - name: the CA of the kubelet ports is not removed while it is not published
    key: shop
    objects:
    - {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA}}
    - {kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop}, data: {ca.crt: "CA\nKUBELETS"}}
    want: []
  - name: what the leader has published goes before what it began with
    key: shop
    objects: [{kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA+NEW}}]
    want: [{create: configmaps shop, object: {metadata: {name: kube-root-ca.crt}, data: {ca.crt: CA+NEW}}}]
  - name: until it publishes again, what is there may be newer than what this leader began with
    key: shop
    objects: [{kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop}, data: {ca.crt: CA+NEW}}]
    want: []
  - name: a map of that name elsewhere is nobody's word
    key: shop
    objects: [{kind: ConfigMap, metadata: {name: kybern-certificates, namespace: shop}, data: {ca.crt: EVIL}}]
    want: [{create: configmaps shop, object: {metadata: {name: kube-root-ca.crt}, data: {ca.crt: CA}}}]
