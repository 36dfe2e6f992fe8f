# Creating objects.
- name: a resource version is rejected only after validation
  kind: ConfigMap
  steps:
  - {create: {metadata: {resourceVersion: "1"}, data: {"a b": c}}, error: 422 ConfigMap "a" is invalid}
  - {create: {metadata: {resourceVersion: "1"}}, error: resourceVersion should not be set on objects to be created}
- name: a LimitRange needs no name
  kind: LimitRange
  steps:
  - {create: {metadata: {name: ""}}, values: {/kind: LimitRange}}
