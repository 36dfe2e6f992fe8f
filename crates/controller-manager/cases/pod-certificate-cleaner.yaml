controller: podcertificaterequestcleaner
objects:
  - apiVersion: certificates.k8s.io/v1
    kind: PodCertificateRequest
    metadata: {name: r, namespace: shop, uid: r, creationTimestamp: "2030-01-01T00:00:00Z"}
cases:
  - {name: a new request is kept, key: shop/r, at: 100, want: [{requeue: 800}]}
  - name: a request is deleted after 15 minutes
    key: shop/r
    at: 900
    want: [{delete: podcertificaterequests.certificates.k8s.io shop r, uid: r}]
