group: ""
plural: persistentvolumes
base:
  metadata: {name: a}
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}
cases:
- name: valid volume
- name: missing required fields
  set: [[/spec/accessModes, []], [/spec/capacity, {}], [/spec/hostPath, null]]
  expect:
  - "spec.accessModes: Required value: at least 1 access mode is required"
  - "spec.capacity: Required value"
  - "spec: Required value: must specify a volume type"
- name: two volume sources
  set: [[/spec/nfs, {server: s, path: /x}]]
  expect: ["spec.nfs: Forbidden: may not specify more than 1 volume type"]
- name: a local volume with an invalid path and no node affinity
  set: [[/spec/hostPath, null], [/spec/local, {path: /a/../b}]]
  expect:
  - "spec.local.path: Invalid value: \"/a/../b\": must not contain '..'"
  - "spec.nodeAffinity: Required value: Local volume requires node affinity"
- name: invalid policy
  set: [[/spec/persistentVolumeReclaimPolicy, Burn]]
  expect: ["spec.persistentVolumeReclaimPolicy: Unsupported value: \"Burn\": supported values: \"Delete\", \"Recycle\", \"Retain\""]
- name: the volume source is immutable
  update: [[/spec/hostPath/path, /other]]
  expect: ["spec.persistentvolumesource: Forbidden: spec.persistentvolumesource is immutable after creation"]
- name: reclaim policy, claim and size may change
  update: [[/spec/persistentVolumeReclaimPolicy, Delete], [/spec/claimRef, {namespace: ns, name: c}], [/spec/capacity/storage, 2Gi]]
- name: invalid operator in the node affinity
  set: [[/spec/nodeAffinity, {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: in, values: [b]}]}]}}]]
  expect: ["spec.nodeAffinity.required.nodeSelectorTerms[0].matchExpressions[0].operator: Invalid value: \"in\": not a valid selector operator"]
- name: node affinity without constraints
  set: [[/spec/nodeAffinity, {}]]
  expect: ["spec.nodeAffinity.required: Required value: must specify required node constraints"]
- name: invalid host path type
  set: [[/spec/hostPath/type, Dir]]
  expect: ["spec.hostPath.type: Unsupported value: \"Dir\": supported values: ..."]
- name: empty host path type
  set: [[/spec/hostPath/type, ""]]
- name: empty attributes class without a driver
  set: [[/spec/volumeAttributesClassName, ""]]
  expect:
  - "spec.volumeAttributesClassName: Required value: an empty string is disallowed"
  - "spec.csi: Required value: has to be specified when using volumeAttributesClassName"
- name: flexVolume beside a host path
  set: [[/spec/flexVolume, {driver: a/b}]]
- name: empty mode
  set: [[/spec/volumeMode, ""]]
  expect: ["spec.volumeMode: Unsupported value: \"\": supported values: \"Block\", \"Filesystem\""]
- name: a CSI volume
  set: [[/spec/hostPath, null], [/spec/csi, {driver: d.example.com, volumeHandle: v, nodeStageSecretRef: {}}]]
- name: a CSI volume without a handle
  set: [[/spec/hostPath, null], [/spec/csi, {driver: a_b, nodePublishSecretRef: {name: s}}]]
  expect:
  - "spec.csi.driver: Invalid value: \"a_b\": a lowercase RFC 1123 subdomain..."
  - "spec.csi.volumeHandle: Required value"
  - "spec.csi.nodePublishSecretRef.namespace: Required value"
