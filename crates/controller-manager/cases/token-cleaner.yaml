controller: token-cleaner
objects: [{kind: Secret, type: bootstrap.kubernetes.io/token, metadata: {name: bootstrap-token-abc, namespace: kube-system, uid: t}, data: {expiration: MjAzMC0wMS0wMVQwMDowMToxMFo=}}]
cases:
  - name: it is looked at again when it expires
    key: kube-system/bootstrap-token-abc
    at: 10
    want: [{requeue: 60}]
  - name: an expired one goes
    key: kube-system/bootstrap-token-abc
    at: 70
    want: [{delete: secrets kube-system bootstrap-token-abc, uid: t}]
  - name: another type of secret stays
    key: kube-system/bootstrap-token-abc
    at: 70
    with: {Secret bootstrap-token-abc: {type: Opaque}}
    want: []
