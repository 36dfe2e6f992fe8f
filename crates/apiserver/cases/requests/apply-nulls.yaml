# Server-side applies with nulls.
- name: the manager owns null fields, except system metadata
  kind: ConfigMap
  steps:
  - manager: me
    apply: {metadata: {labels: null, finalizers: null, namespace: null, uid: null, creationTimestamp: null, managedFields: null}, data: null}
    absent: [/data, /metadata/labels, /metadata/finalizers]
    owns: {"": {"f:data": {}, "f:metadata": {"f:finalizers": {}, "f:labels": {}}}}
  - {manager: other, apply: {data: {k: v}}, error: 'conflict with "me": .data'}
  - {manager: me, apply: {data: {k: v}}, values: {/data: {k: v}}, owns: {"": {"f:data": {"f:k": {}}}}}
- name: null removes only the manager's own entries from a map
  kind: ConfigMap
  steps:
  - {manager: me, apply: {metadata: {labels: {a: b}}, data: {k: v}}}
  - {manager: other, apply: {data: {x: z}}}
  - {manager: me, apply: {metadata: {labels: null}, data: null}, values: {/data: {x: z}}, absent: [/metadata/labels]}
  - {manager: me, apply: {}, values: {/data: {x: z}}}
- name: a null scalar conflicts, and resets the field if forced
  kind: ConfigMap
  steps:
  - {manager: other, apply: {data: {k: v}, immutable: false}}
  - {manager: me, apply: {immutable: null}, error: 'conflict with "other": .immutable'}
  - {manager: me, force: true, apply: {immutable: null}, absent: [/immutable], owns: {"": {"f:immutable": {}}}}
  - {manager: me, apply: {data: {k: null}}, error: 'conflict with "other": .data.k'}
  - {manager: me, force: true, apply: {data: {k: null}}, values: {/data: {k: ""}}}
- name: null resets scalars and atomic lists, but keeps the members that others own
  apiVersion: apps/v1
  kind: Deployment
  steps:
  - manager: other
    apply: &full
      spec:
        replicas: 3
        strategy: {type: Recreate}
        selector: {matchLabels: {a: b}}
        template:
          metadata: {labels: {a: b}}
          spec: {containers: [{name: c, image: i, args: [x], env: [{name: A}], resources: {limits: {cpu: "1"}}, securityContext: {runAsUser: 1}}]}
  - manager: me
    apply: &nulls
      status: null
      spec:
        replicas: null
        strategy: null
        selector: {matchLabels: {a: b}}
        template:
          metadata: {creationTimestamp: null, labels: {a: b}}
          spec: {containers: [{name: c, image: i, args: null, env: null, resources: null, securityContext: null}]}
    error: "2 conflicts: conflicts with \"other\":\n- .spec.replicas\n- .spec.template.spec.containers[name=\"c\"].args"
  - manager: me
    force: true
    apply: *nulls
    values: {/spec/replicas: 1, /spec/strategy: {type: Recreate}, /spec/template/spec/containers/0/env: [{name: A}]}
    absent: [/spec/template/spec/containers/0/args]
    owns: {"/f:spec/f:replicas": {}, "/f:spec/f:strategy": {}, "/f:spec/f:template/f:metadata/f:creationTimestamp": {}}
- name: null resets the structs that the manager applied before
  apiVersion: apps/v1
  kind: Deployment
  steps:
  - {manager: me, apply: *full}
  - manager: me
    apply: *nulls
    values: {/spec/strategy/type: RollingUpdate, /spec/template/spec/containers/0/resources: {}}
    absent: [/spec/template/spec/containers/0/env, /spec/template/spec/containers/0/securityContext]
- name: allocated values survive a repeated null
  kind: Service
  steps:
  - {manager: me, apply: {spec: {type: NodePort, clusterIP: null, ports: [{port: 80, nodePort: null}]}}, owns: {"/f:spec/f:clusterIP": {}}}
- name: a custom resource accepts null only for nullable and defaulted fields
  kind: Widget
  properties: &widget
    spec:
      type: object
      properties:
        text: {type: string}
        defaulted: {type: string, default: d}
        map: {type: object, additionalProperties: {type: string}}
        nullableMap: {type: object, additionalProperties: {type: string}, nullable: true}
        free: {type: object, x-kubernetes-preserve-unknown-fields: true}
  steps:
  - {manager: me, apply: {spec: {text: null}}, error: 'spec.text in body must be of type string: "null"'}
  - {manager: me, apply: {spec: {map: null}}, error: 'spec.map in body must be of type object: "null"'}
  - {manager: me, apply: {spec: {nullableMap: {a: b}}}}
  - manager: me
    apply: {metadata: {labels: null}, spec: {nullableMap: null, defaulted: null}}
    values: {/spec: {nullableMap: null, defaulted: d}}
    owns: {"/f:spec": {"f:defaulted": {}, "f:nullableMap": {}}}
- name: null keeps the members of a custom resource that others own
  kind: Widget
  properties: *widget
  steps:
  - {manager: other, apply: {spec: {map: {a: b}, free: {a: {b: 1}, c: 1}}}}
  - {manager: me, apply: {spec: {map: null, free: {a: null, c: null}}}, error: '1 conflict: conflict with "other": .spec.free.c'}
  - manager: me
    force: true
    apply: {spec: {map: null, free: {a: null, c: null}}}
    values: {/spec/map: {a: b}, /spec/free: {a: {b: 1}, c: null}}
