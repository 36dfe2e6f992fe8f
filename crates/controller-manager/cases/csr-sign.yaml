controller: certificate-controller
objects:
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: node, uid: node, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:bootstrap:abc", groups: ["system:bootstrappers", "system:authenticated"], usages: [digital signature, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVRweEVvbFVqK252ZXdWCjdyWTdlNHNva0VlRWFOTi80SDY0bkdtM3NkNTdmVGNBYzZac0V4d3dGVTBHQnBYeE5jelBYcGtUQkZrTE1oSmcKNnVJUU1Fd3RvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnSTd4d2p0ekJoc0pYSS9iN0xiak9aVFd3L2luawpUMWYzK2dPbWY3bnJRTTRDSUFpRnlSaXJ2b1o0MFRVOEhNdHBWbzBYdkRydWNMRVRXbk9WdXhScWdRUDAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}
    status: {conditions: [{type: Approved, status: "True"}]}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: person, uid: person, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client, username: jane, groups: [devs], usages: [digital signature, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIWk1JR0FBZ0VBTUI0eERUQUxCZ05WQkFvTUJHUmxkbk14RFRBTEJnTlZCQU1NQkdwaGJtVXdXVEFUQmdjcQpoa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVI4dmxET01HR1lYNUNVS0x3U05JbFNTNXZVTzdMSXFnR1BaRkpCCjRGMzJKVzJ0TWZpVnQ0QkRWRnNWUTJTaTAySThHZ0ljTkV5aFRTbDU1d0tEazMxb29BQXdDZ1lJS29aSXpqMEUKQXdJRFNBQXdSUUlnWTQ1WFdDaWw5dXNYc2d2VisxYzR4a1FiR3EzdVBrT20wQ3BkWkF4TXBxUUNJUUN1eG56bApKMEtYL1hqY1dRdVJjVHBXVFZra01wNVFHRVBUR201SjA0ZTNPZz09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=}
    status: {conditions: [{type: Approved, status: "True"}]}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: masters, uid: masters, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client, username: jane, groups: [devs], usages: [client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIaU1JR0tBZ0VBTUNneEZ6QVZCZ05WQkFvTURuTjVjM1JsYlRwdFlYTjBaWEp6TVEwd0N3WURWUVFEREFScQpZVzVsTUZrd0V3WUhLb1pJemowQ0FRWUlLb1pJemowREFRY0RRZ0FFQ0hmSFBuQ3pEaXl2Wjk4RC9tVlBaVmVQCnZHQnEyVVk4NFQ5dXh1Tm01cnB2bnVpZzZPZzRWY0FUQUc0MjMvVk1KNmlJMXRzVlIxK2lnNGdIQ2tFUUJLQUEKTUFvR0NDcUdTTTQ5QkFNQ0EwY0FNRVFDSUVUVE5WVS84MHJRNHFCUDVwTyt0Vlltc0lrTEhoQkRkNEdBNVlGLwphRlA5QWlCdHk2eE5SOVdxOTVzd3FTOXJjZ3ljaFhBS0NsUUFxR3BhQUlsK3J0SURqZz09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=}
    status: {conditions: [{type: Approved, status: "True"}]}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: server, uid: server, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client, username: eve, groups: [devs], usages: [client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIaU1JR0pBZ0VBTUNjeEZ6QVZCZ05WQkFvTURtdDVZbVZ5YmpwelpYSjJaWEp6TVF3d0NnWURWUVFEREFObApkbVV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVMrRUVRWkovVEt4WWc4RVp4UGR0VFd5Vk43Cm13M0djVlFrc1lxTGNhajQwZCtoQzhGbkQrem4vcUtVTnNzMFQvL20xOWo0R3RmenZIVUVaeFpweGJucG9BQXcKQ2dZSUtvWkl6ajBFQXdJRFNBQXdSUUlnSEQyR0tWRHNpcXhCaGRxcDhKQ1ErNXBBdXprK0l4Nmgya2dJUWdmcgpCQmNDSVFETVhjNEtSU0Y3VDQ2eFNSRENYYTMzdWJyOVhjZWFSWFdxMkRPaEEzU0dHUT09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=}
    status: {conditions: [{type: Approved, status: "True"}]}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: misfit, uid: misfit, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:bootstrap:abc", groups: ["system:bootstrappers", "system:authenticated"], usages: [digital signature, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIWk1JR0FBZ0VBTUI0eERUQUxCZ05WQkFvTUJHUmxkbk14RFRBTEJnTlZCQU1NQkdwaGJtVXdXVEFUQmdjcQpoa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVI4dmxET01HR1lYNUNVS0x3U05JbFNTNXZVTzdMSXFnR1BaRkpCCjRGMzJKVzJ0TWZpVnQ0QkRWRnNWUTJTaTAySThHZ0ljTkV5aFRTbDU1d0tEazMxb29BQXdDZ1lJS29aSXpqMEUKQXdJRFNBQXdSUUlnWTQ1WFdDaWw5dXNYc2d2VisxYzR4a1FiR3EzdVBrT20wQ3BkWkF4TXBxUUNJUUN1eG56bApKMEtYL1hqY1dRdVJjVHBXVFZra01wNVFHRVBUR201SjA0ZTNPZz09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=}
    status: {conditions: [{type: Approved, status: "True"}]}
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: foreign, uid: foreign, resourceVersion: "3", creationTimestamp: "2030-01-01T00:00:00Z"}
    spec: {signerName: example.com/own, username: jane, groups: [devs], usages: [client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIWk1JR0FBZ0VBTUI0eERUQUxCZ05WQkFvTUJHUmxkbk14RFRBTEJnTlZCQU1NQkdwaGJtVXdXVEFUQmdjcQpoa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVI4dmxET01HR1lYNUNVS0x3U05JbFNTNXZVTzdMSXFnR1BaRkpCCjRGMzJKVzJ0TWZpVnQ0QkRWRnNWUTJTaTAySThHZ0ljTkV5aFRTbDU1d0tEazMxb29BQXdDZ1lJS29aSXpqMEUKQXdJRFNBQXdSUUlnWTQ1WFdDaWw5dXNYc2d2VisxYzR4a1FiR3EzdVBrT20wQ3BkWkF4TXBxUUNJUUN1eG56bApKMEtYL1hqY1dRdVJjVHBXVFZra01wNVFHRVBUR201SjA0ZTNPZz09Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=}
    status: {conditions: [{type: Approved, status: "True"}]}
cases:
  - {name: an approved node request is signed, key: node, want: [{patch: certificatesigningrequests.certificates.k8s.io node /status, with: {status: {certificate: a3ViZXJuZXRlcy5pby9rdWJlLWFwaXNlcnZlci1jbGllbnQta3ViZWxldCBmb3IgZGlnaXRhbCBzaWduYXR1cmUsIGNsaWVudCBhdXRo}}}]}
  - {name: an approved user request is signed, key: person, want: [{patch: certificatesigningrequests.certificates.k8s.io person /status}]}
  - {name: a request for system:masters is not signed, key: masters, want: [{patch: certificatesigningrequests.certificates.k8s.io masters /status, with: {status: {conditions: [{type: Approved}, {type: Failed, status: "True", reason: SignerValidationFailure, message: "no certificate is issued for system:masters"}]}}}]}
  - {name: a request for a server's identity is not signed, key: server, want: [{patch: certificatesigningrequests.certificates.k8s.io server /status, with: {status: {conditions: [{type: Approved}, {type: Failed, status: "True", reason: SignerValidationFailure, message: "no certificate is issued for kybern:servers"}]}}}]}
  - {name: a request that does not fit its signer fails, key: misfit, want: [{patch: certificatesigningrequests.certificates.k8s.io misfit /status, with: {status: {conditions: [{type: Approved}, {type: Failed, message: "subject organization is not system:nodes"}]}}}]}
  - {name: requests for other signers are ignored, key: foreign, want: []}
  - {name: without approval nothing is signed, key: node, with: {CertificateSigningRequest node: {status: null}}, want: []}
  - {name: a signed request is not signed again, key: node, with: {CertificateSigningRequest node: {status: {certificate: Q0VSVA==}}}, want: []}
  - {name: a forbidden usage is named, key: person, with: {CertificateSigningRequest person: {spec: {usages: [client auth, server auth]}}}, want: [{with: {status: {conditions: [{type: Approved}, {type: Failed, message: "invalid usage for client certificate: server auth"}]}}}]}
  - {name: a missing usage is named, key: person, with: {CertificateSigningRequest person: {spec: {usages: [digital signature]}}}, want: [{with: {status: {conditions: [{type: Approved}, {type: Failed, message: "missing required usage for client certificate: client auth"}]}}}]}
  - {name: the usages that a node needs are named, key: node, with: {CertificateSigningRequest node: {spec: {usages: [client auth]}}}, want: [{with: {status: {conditions: [{type: Approved}, {type: Failed, message: "usages did not match [client auth digital signature key encipherment]"}]}}}]}
