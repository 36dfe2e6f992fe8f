# How server-side apply identifies and orders the items of lists.
- name: an item without its required key is identified by the zero value, and validation rejects it
  kind: PodTemplate
  steps:
  - {apply: {template: {spec: {containers: [{image: i}]}}}, error: 'template.spec.containers[0].name: Required value'}
- name: applied items that change their order move behind the others
  kind: ConfigMap
  steps:
  - {manager: other, create: {metadata: {finalizers: [x.io/a, x.io/b, x.io/c]}}}
  - apply: {metadata: {finalizers: [x.io/c, x.io/a]}}
    values: {/metadata/finalizers: [x.io/b, x.io/c, x.io/a]}
- name: items with the same key are owned together, and one applied item replaces them
  kind: PodTemplate
  steps:
  - manager: other
    create: {template: {spec: {containers: [{name: c, image: i, env: [{name: A, value: "1"}, {name: A, value: "2"}]}]}}}
    owns: {'/f:template/f:spec/f:containers/k:{"name":"c"}/f:env': {".": {}, 'k:{"name":"A"}': {}}}
  - apply: {template: {spec: {containers: [{name: c, env: [{name: A, value: "3"}]}]}}}
    error: 409 Apply failed with 1 conflict
  - force: true
    apply: {template: {spec: {containers: [{name: c, env: [{name: A, value: "3"}]}]}}}
    values: {/template/spec/containers/0/env: [{name: A, value: "3"}]}
