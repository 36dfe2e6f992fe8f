# Objects of custom resources.
- name: a new object has the default status, whatever status the client has sent
  kind: Widget
  properties:
    status: {type: object, default: {phase: New}, properties: {phase: {type: string}, count: {type: integer, default: 0}}}
  steps:
  - {create: {status: {phase: Mine}}, values: {/status: {phase: New, count: 0}}}
  - values: {/status: {phase: New, count: 0}}
  - {list: "", values: {/items/0/status/phase: New}}
- name: an object that an apply creates has the default status, and its manager does not own it
  kind: Widget
  properties: {spec: {type: string}, status: {type: object, default: {phase: New}, properties: {phase: {type: string}}}}
  steps:
  - {apply: {spec: x}, values: {/status/phase: New}, owns: {"": {"f:spec": {}}}}
- name: the items of a list have their kind
  kind: Widget
  properties: {spec: {type: string}}
  steps:
  - create: {spec: x}
  - {list: "", values: {/kind: WidgetList, /items/0/kind: Widget, /items/0/spec: x}}
  - {list: "limit=1&fieldSelector=metadata.name=a", values: {/items/0/kind: Widget}}
- name: the items of a built-in kind have none
  kind: ConfigMap
  steps:
  - create: {}
  - {list: "fieldSelector=metadata.name=a", values: {/items/0/metadata/name: a}, absent: [/items/0/kind, /items/0/apiVersion]}
