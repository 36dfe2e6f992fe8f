controller: root-ca-cert-publisher
objects: [{kind: Namespace, metadata: {name: shop, uid: "n"}}]
cases:
  - name: the ConfigMap is created
    key: shop
    want: [{create: configmaps shop, object: {metadata: {name: kube-root-ca.crt}, data: {ca.crt: CA}}}]
  - name: a modified ConfigMap is restored
    key: shop
    objects:
    - {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA}}
    - {kind: ConfigMap, metadata: {name: extension-apiserver-authentication, namespace: kube-system}, data: {client-ca-file: KUBELETS}}
    - {kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop, resourceVersion: "3"}, data: {ca.crt: other, more: x}}
    want: [{patch: configmaps shop kube-root-ca.crt, with: {data: {ca.crt: "CA\nKUBELETS", more: null}, metadata: {resourceVersion: "3"}}}]
  - name: an up-to-date ConfigMap is left alone
    key: shop
    objects:
    - {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA}}
    - {kind: ConfigMap, metadata: {name: extension-apiserver-authentication, namespace: kube-system}, data: {client-ca-file: KUBELETS}}
    - {kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop, annotations: {kubernetes.io/description: mine}}, data: {ca.crt: "CA\nKUBELETS"}}
    want: []
  - name: a new ConfigMap contains the CA of the kubelet ports, so that metrics-server can verify them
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
  - name: the published CA takes precedence over the CA from startup
    key: shop
    objects: [{kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA+NEW}}]
    want: [{create: configmaps shop, object: {metadata: {name: kube-root-ca.crt}, data: {ca.crt: CA+NEW}}}]
  - name: without a published CA, an existing ConfigMap is kept because it may be newer
    key: shop
    objects: [{kind: ConfigMap, metadata: {name: kube-root-ca.crt, namespace: shop}, data: {ca.crt: CA+NEW}}]
    want: []
  - name: a kybern-certificates ConfigMap in another namespace is ignored
    key: shop
    objects: [{kind: ConfigMap, metadata: {name: kybern-certificates, namespace: shop}, data: {ca.crt: EVIL}}]
    want: [{create: configmaps shop, object: {metadata: {name: kube-root-ca.crt}, data: {ca.crt: CA}}}]
  - name: the ConfigMap has the same description as in Kubernetes
    key: shop
    want: [{create: configmaps shop, object: {metadata: {annotations: {kubernetes.io/description: "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes clusters."}}}}]
