controller: token-cleaner
objects: [{kind: Secret, type: bootstrap.kubernetes.io/token, metadata: {name: bootstrap-token-abc, namespace: kube-system, uid: t}, data: {expiration: MjAzMC0wMS0wMVQwMDowMToxMFo=}}]
cases:
  - name: a token is requeued for its expiry
    key: kube-system/bootstrap-token-abc
    at: 10
    want: [{requeue: 60}]
  - name: an expired token is deleted
    key: kube-system/bootstrap-token-abc
    at: 70
    want: [{delete: secrets kube-system bootstrap-token-abc, uid: t}]
  - name: other secret types are left alone
    key: kube-system/bootstrap-token-abc
    at: 70
    with: {Secret bootstrap-token-abc: {type: Opaque}}
    want: []
