group: certificates.k8s.io
plural: certificatesigningrequests
base:
  metadata: {name: a}
  spec:
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlJPQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
    signerName: kubernetes.io/kube-apiserver-client
    usages: [client auth]
cases:
- name: valid request
- name: invalid request, usages and signer
  set: [[/spec/request, eA==], [/spec/usages, []], [/spec/signerName, x]]
  expect:
  - "spec.request: Invalid value: \"eA==\": PEM block type must be CERTIFICATE REQUEST"
  - "spec.usages: Required value"
  - "spec.signerName: Invalid value: \"x\": must be a fully qualified domain and path..."
- name: expiration too short
  set: [[/spec/expirationSeconds, 599]]
  expect: ["spec.expirationSeconds: Invalid value: 599: may not specify a duration less than 600 seconds"]
- name: approval
  subresource: approval
  update: [[/status, {conditions: [{type: Approved, status: "True", reason: x}]}]]
- name: approved and denied
  subresource: approval
  update: [[/status, {conditions: [{type: Approved, status: "True"}, {type: Denied, status: "True"}]}]]
  expect: ["status.conditions: Invalid value: [..."]
- name: the Approved condition may not be False
  subresource: approval
  update: [[/status, {conditions: [{type: Approved, status: "False"}]}]]
  expect: ["status.conditions[0].status: Unsupported value: \"False\": supported values: \"True\""]
- name: an update does not change the spec
  update: [[/spec/usages, [server auth]], [/spec/username, null]]
- name: unknown and duplicate usages
  set: [[/spec/usages, [client auth, spying, client auth]]]
  expect:
  - 'spec.usages[1]: Unsupported value: "spying": supported values: ...'
  - 'spec.usages[2]: Duplicate value: "client auth"'
- name: the legacy signer
  set: [[/spec/signerName, kubernetes.io/legacy-unknown]]
  expect: ["spec.signerName: Invalid value: \"kubernetes.io/legacy-unknown\": the legacy signerName is not allowed via this API version"]
