group: storage.k8s.io
plural: volumeattachments
base: {metadata: {name: a}, spec: {attacher: d.io, nodeName: "n", source: {persistentVolumeName: pv}}}
cases:
- name: valid attachment
- name: no source
  set: [[/spec/source, {}]]
  expect: ["spec.source: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName"]
- name: two sources
  set: [[/spec/source/inlineVolumeSpec, {capacity: {storage: 1Gi}}]]
  expect: ["spec.source: Forbidden: must specify exactly one of inlineVolumeSpec and persistentVolumeName"]
- name: invalid names
  set: [[/spec, {attacher: A_b, nodeName: "N", source: {persistentVolumeName: P}}]]
  expect:
  - 'spec.attacher: Invalid value: "A_b": a lowercase RFC 1123 subdomain...'
  - 'spec.source.persistentVolumeName: Invalid value: "P": a lowercase RFC 1123 subdomain...'
  - 'spec.nodeName: Invalid value: "N": a lowercase RFC 1123 subdomain...'
- name: the spec is immutable
  update: [[/spec/nodeName, m]]
  expect: ['spec: Invalid value: {"Attacher":"d.io","Source":{"PersistentVolumeName":"pv","InlineVolumeSpec":null},"NodeName":"m"}: field is immutable']
