controller: csr-cleaner
objects:
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: c, uid: c, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:bootstrap:abc", groups: ["system:bootstrappers", "system:authenticated"], usages: [client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVRweEVvbFVqK252ZXdWCjdyWTdlNHNva0VlRWFOTi80SDY0bkdtM3NkNTdmVGNBYzZac0V4d3dGVTBHQnBYeE5jelBYcGtUQkZrTE1oSmcKNnVJUU1Fd3RvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnSTd4d2p0ekJoc0pYSS9iN0xiak9aVFd3L2luawpUMWYzK2dPbWY3bnJRTTRDSUFpRnlSaXJ2b1o0MFRVOEhNdHBWbzBYdkRydWNMRVRXbk9WdXhScWdRUDAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
cases:
  - {name: a pending request is requeued after a day, key: c, at: 100, want: [{requeue: 86300}]}
  - name: a pending request is deleted after a day
    key: c
    at: 86400
    want: [{delete: certificatesigningrequests.certificates.k8s.io c, uid: c}]
  - {name: an approved or denied request is deleted an hour after the decision, key: c, at: 3700, with: {CertificateSigningRequest c: {status: {conditions: [{type: Denied, status: "True", lastUpdateTime: "2030-01-01T00:01:00Z"}]}}}, want: [{delete: certificatesigningrequests.certificates.k8s.io c}]}
