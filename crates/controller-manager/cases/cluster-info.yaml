controller: bootstrap-signer
objects:
  - {kind: ConfigMap, metadata: {name: cluster-info, namespace: kube-public, resourceVersion: "3"}, data: {kubeconfig: K, jws-kubeconfig-gone: x}}
  - {kind: Secret, type: bootstrap.kubernetes.io/token, metadata: {name: bootstrap-token-a, namespace: kube-system, uid: a}, data: {token-id: YQ==, token-secret: cw==, usage-bootstrap-signing: dHJ1ZQ==}}
  - {kind: Secret, type: bootstrap.kubernetes.io/token, metadata: {name: bootstrap-token-old, namespace: kube-system, uid: old}, data: {token-id: b2xk, token-secret: cw==, usage-bootstrap-signing: dHJ1ZQ==, expiration: MjAyOS0wMS0wMVQwMDowMDowMFo=}}
cases:
  - name: each signing token adds a signature, and signatures of deleted tokens are removed
    key: kube-public/cluster-info
    want: [{patch: configmaps kube-public cluster-info, with: {data: {jws-kubeconfig-a: K by a.s, jws-kubeconfig-gone: null}, metadata: {resourceVersion: "3"}}}]
  - name: a signed ConfigMap is left alone
    key: kube-public/cluster-info
    with: {ConfigMap cluster-info: {data: {jws-kubeconfig-a: K by a.s, jws-kubeconfig-gone: null}}}
    want: []
  - name: tokens for other uses do not sign
    key: kube-public/cluster-info
    with: {Secret bootstrap-token-a: {data: {usage-bootstrap-signing: null}}}
    want: [{patch: configmaps kube-public cluster-info, with: {data: {jws-kubeconfig-gone: null}}}]
  - name: a missing ConfigMap is not created
    key: kube-public/cluster-info
    without: [ConfigMap cluster-info]
    want: []
