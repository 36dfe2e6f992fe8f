# Server-side apply to a Deployment. The manager is `me` unless a case sets `manager`. `live` is the stored object,
# if there is one. Results are compared without managedFields; `entries` has the same format as in managed.yaml.
- name: the first apply creates
  config: {metadata: {name: a, labels: {x: "1"}}, spec: {replicas: 2, selector: {matchLabels: {x: "1"}}}}
  result: {metadata: {name: a, labels: {x: "1"}}, spec: {replicas: 2, selector: {matchLabels: {x: "1"}}}}
  entries:
    'me Apply ': '{"f:metadata":{"f:labels":{"f:x":{}}},"f:spec":{"f:replicas":{},"f:selector":{}}}'
- name: a conflict names manager and field
  live:
    metadata:
      name: a
      managedFields:
      - {manager: other, operation: Update, apiVersion: apps/v1, time: "2026-01-01T00:00:00Z", fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}}}}
    spec: {replicas: 1}
  config: {metadata: {name: a}, spec: {replicas: 2}}
  error: 'Apply failed with 1 conflict: conflict with "other" using apps/v1: .spec.replicas'
- name: several conflicts are listed by manager
  live:
    metadata:
      name: a
      managedFields:
      - {manager: b, operation: Apply, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:paused": {}, "f:template": {"f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:image": {}}}}}}}}
      - {manager: a, operation: Apply, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}}}}
    spec: {replicas: 1, paused: true, template: {spec: {containers: [{name: c, image: "1"}]}}}
  config: {metadata: {name: a}, spec: {replicas: 2, template: {spec: {containers: [{name: c, image: "2"}]}}}}
  error: |-
    Apply failed with 2 conflicts: conflicts with "a":
    - .spec.replicas
    conflicts with "b":
    - .spec.template.spec.containers[name="c"].image
- name: force takes ownership
  force: true
  live:
    metadata:
      name: a
      managedFields:
      - {manager: other, operation: Update, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}, "f:paused": {}}}}
    spec: {replicas: 1, paused: true}
  config: {metadata: {name: a}, spec: {replicas: 2}}
  result: {metadata: {name: a}, spec: {replicas: 2, paused: true}}
  entries:
    'me Apply ': '{"f:spec":{"f:replicas":{}}}'
    'other Update ': '{"f:spec":{"f:paused":{}}}'
- name: managers that apply the same value share the field
  live:
    metadata:
      name: a
      managedFields:
      - {manager: other, operation: Update, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}}}}
    spec: {replicas: 2}
  config: {metadata: {name: a}, spec: {replicas: 2}}
  result: {metadata: {name: a}, spec: {replicas: 2}}
  entries:
    'me Apply ': '{"f:spec":{"f:replicas":{}}}'
    'other Update ': '{"f:spec":{"f:replicas":{}}}'
- name: omitted fields are removed with their items and defaults, unless others own them
  live:
    metadata:
      name: a
      labels: {x: "1", y: "2"}
      managedFields:
      - {manager: me, operation: Apply, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:metadata": {"f:labels": {"f:x": {}, "f:y": {}}}, "f:spec": {"f:paused": {}, "f:replicas": {}, "f:template": {"f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:image": {}, "f:name": {}}, "k:{\"name\":\"d\"}": {".": {}, "f:name": {}}}}}}}}
      - {manager: scaler, operation: Update, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}}}}
    spec:
      paused: true
      replicas: 3
      template: {spec: {containers: [{name: c, image: "1", terminationMessagePath: /dev/x}, {name: d, terminationMessagePath: /dev/x}]}}
  config: {metadata: {name: a, labels: {x: "1"}}, spec: {template: {spec: {containers: [{name: c, image: "1"}]}}}}
  result:
    metadata: {name: a, labels: {x: "1"}}
    spec:
      replicas: 3
      template: {spec: {containers: [{name: c, image: "1", terminationMessagePath: /dev/x}]}}
  entries:
    'me Apply ': '{"f:metadata":{"f:labels":{"f:x":{}}},"f:spec":{"f:template":{"f:spec":{"f:containers":{"k:{\"name\":\"c\"}":{".":{},"f:image":{},"f:name":{}}}}}}}'
    'scaler Update ': '{"f:spec":{"f:replicas":{}}}'
- name: the fields of an untracked object go to before-first-apply
  live: {metadata: {name: a}, spec: {replicas: 1, paused: true}}
  config: {metadata: {name: a}, spec: {replicas: 1}}
  result: {metadata: {name: a}, spec: {replicas: 1, paused: true}}
  entries:
    'me Apply ': '{"f:spec":{"f:replicas":{}}}'
    'before-first-apply Update ': '{"f:spec":{"f:paused":{},"f:replicas":{}}}'
- name: status is not applied through the main resource
  live: {metadata: {name: a}, spec: {}, status: {replicas: 1}}
  config: {metadata: {name: a}, status: {replicas: 9}}
  result: {metadata: {name: a}, spec: {}, status: {replicas: 1}}
  entries: {}
- name: managedFields may not be sent
  config: {metadata: {name: a, managedFields: [{}]}}
  error: metadata.managedFields must be nil
- name: entries of API versions that are not served neither conflict nor prune
  live:
    metadata:
      name: a
      managedFields:
      - {manager: me, operation: Apply, apiVersion: apps/v1beta2, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:paused": {}}}}
      - {manager: old, operation: Apply, apiVersion: apps/v1beta1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}}}}
      - {manager: new, operation: Apply, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:minReadySeconds": {}}}}
    spec: {replicas: 1, paused: true, minReadySeconds: 1}
  config: {metadata: {name: a}, spec: {replicas: 2}}
  result: {metadata: {name: a}, spec: {replicas: 2, paused: true, minReadySeconds: 1}}
  entries:
    'me Apply ': '{"f:spec":{"f:replicas":{}}}'
    'new Apply ': '{"f:spec":{"f:minReadySeconds":{}}}'
- name: a manager's duplicate entries are replaced
  live:
    metadata:
      name: a
      managedFields:
      - {manager: me, operation: Apply, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:paused": {}}}}
      - {manager: me, operation: Apply, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}}}}
    spec: {replicas: 1, paused: true}
  config: {metadata: {name: a}, spec: {replicas: 2}}
  result: {metadata: {name: a}, spec: {replicas: 2}}
  entries:
    'me Apply ': '{"f:spec":{"f:replicas":{}}}'
- name: kubectl takes over unchanged fields from client-side apply
  manager: kubectl
  live:
    metadata:
      name: a
      annotations: {kubectl.kubernetes.io/last-applied-configuration: '{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"a"},"spec":{"paused":true,"replicas":1}}'}
      managedFields:
      - {manager: kubectl-client-side-apply, operation: Update, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:paused": {}, "f:replicas": {}}}}
    spec: {replicas: 1, paused: true}
  config: {metadata: {name: a}, spec: {replicas: 2, paused: true}}
  result:
    metadata:
      name: a
      annotations:
        kubectl.kubernetes.io/last-applied-configuration: |
          {"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"a"},"spec":{"paused":true,"replicas":2}}
    spec: {replicas: 2, paused: true}
  entries:
    'kubectl Apply ': '{"f:spec":{"f:paused":{},"f:replicas":{}}}'
    'kubectl-client-side-apply Update ': '{"f:spec":{"f:paused":{}}}'
- name: kubectl conflicts only on fields that others changed after client-side apply
  manager: kubectl
  live:
    metadata:
      name: a
      annotations: {kubectl.kubernetes.io/last-applied-configuration: '{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"a"},"spec":{"paused":true,"replicas":1}}'}
      managedFields:
      - {manager: kubectl-client-side-apply, operation: Update, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:paused": {}}}}
      - {manager: scaler, operation: Update, apiVersion: apps/v1, fieldsType: FieldsV1, fieldsV1: {"f:spec": {"f:replicas": {}}}}
    spec: {replicas: 3, paused: true}
  config: {metadata: {name: a}, spec: {replicas: 2, paused: false}}
  error: 'Apply failed with 1 conflict: conflict with "scaler" using apps/v1: .spec.replicas'
