group: ""
plural: nodes
base:
  metadata: {name: n1}
  spec: {podCIDR: 10.42.0.0/24, providerID: x}
cases:
- name: valid node
- name: invalid taints
  set: [[/spec/taints, [{key: a, effect: NoSchedule}, {key: a, effect: NoSchedule}, {key: b, effect: Never}]]]
  expect:
  - "spec.taints[1]: Duplicate value: {\"Key\":\"a\",\"Value\":\"\",\"Effect\":\"NoSchedule\",\"TimeAdded\":null}"
  - "spec.taints[2].effect: Unsupported value: \"Never\": supported values: \"NoSchedule\", \"PreferNoSchedule\", \"NoExecute\""
- name: invalid podCIDR
  set: [[/spec/podCIDR, x]]
  expect: ["spec.podCIDRs[0]: Invalid value: \"x\": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"]
- name: cordoning
  update: [[/spec/unschedulable, true]]
- name: podCIDR and providerID are immutable
  update: [[/spec/podCIDR, 10.42.1.0/24], [/spec/podCIDRs, [10.42.1.0/24]], [/spec/providerID, other]]
  expect:
  - "spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid"
  - "spec.providerID: Forbidden: node updates may not change providerID except from \"\" to valid"
