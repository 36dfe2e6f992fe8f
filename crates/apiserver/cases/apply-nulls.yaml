# Server-side applies with nulls, and how Kubernetes 1.34 responds. The steps of a case apply to one object, named `a`.
# `values` and `owns` map JSON pointers to the expected values in the object and in the manager's field set; `absent`
# lists pointers that the object must not have. Every successful step is repeated, which must write nothing.
- name: the manager owns null fields, except system metadata
  kind: ConfigMap
  steps:
  - manager: me
    config: {metadata: {labels: null, finalizers: null, namespace: null, uid: null, creationTimestamp: null, managedFields: null}, data: null}
    absent: [/data, /metadata/labels, /metadata/finalizers]
    owns: {"": {"f:data": {}, "f:metadata": {"f:finalizers": {}, "f:labels": {}}}}
  - {manager: other, config: {data: {k: v}}, error: 'conflict with "me": .data'}
  - {manager: me, config: {data: {k: v}}, values: {/data: {k: v}}, owns: {"": {"f:data": {"f:k": {}}}}}
- name: null removes only the manager's own entries from a map
  kind: ConfigMap
  steps:
  - {manager: me, config: {metadata: {labels: {a: b}}, data: {k: v}}}
  - {manager: other, config: {data: {x: z}}}
  - {manager: me, config: {metadata: {labels: null}, data: null}, values: {/data: {x: z}}, absent: [/metadata/labels]}
  - {manager: me, config: {}, values: {/data: {x: z}}}
- name: a null scalar conflicts, and resets the field if forced
  kind: ConfigMap
  steps:
  - {manager: other, config: {data: {k: v}, immutable: false}}
  - {manager: me, config: {immutable: null}, error: 'conflict with "other": .immutable'}
  - {manager: me, force: true, config: {immutable: null}, absent: [/immutable], owns: {"": {"f:immutable": {}}}}
  - {manager: me, config: {data: {k: null}}, error: 'conflict with "other": .data.k'}
  - {manager: me, force: true, config: {data: {k: null}}, values: {/data: {k: ""}}}
- name: null resets scalars and atomic lists, but keeps the members that others own
  kind: Deployment
  steps:
  - manager: other
    config: &full
      spec:
        replicas: 3
        strategy: {type: Recreate}
        selector: {matchLabels: {a: b}}
        template:
          metadata: {labels: {a: b}}
          spec: {containers: [{name: c, image: i, args: [x], env: [{name: A}], resources: {limits: {cpu: "1"}}, securityContext: {runAsUser: 1}}]}
  - manager: me
    config: &nulls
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
    config: *nulls
    values: {/spec/replicas: 1, /spec/strategy: {type: Recreate}, /spec/template/spec/containers/0/env: [{name: A}]}
    absent: [/spec/template/spec/containers/0/args]
    owns: {"/f:spec/f:replicas": {}, "/f:spec/f:strategy": {}, "/f:spec/f:template/f:metadata/f:creationTimestamp": {}}
- name: null resets the structs that the manager applied before
  kind: Deployment
  steps:
  - {manager: me, config: *full}
  - manager: me
    config: *nulls
    values: {/spec/strategy/type: RollingUpdate, /spec/template/spec/containers/0/resources: {}}
    absent: [/spec/template/spec/containers/0/env, /spec/template/spec/containers/0/securityContext]
- name: allocated values survive a repeated null
  kind: Service
  steps:
  - {manager: me, config: {spec: {type: NodePort, clusterIP: null, ports: [{port: 80, nodePort: null}]}}, owns: {"/f:spec/f:clusterIP": {}}}
- name: a custom resource accepts null only for nullable and defaulted fields
  kind: Widget
  steps:
  - {manager: me, config: {spec: {text: null}}, error: 'spec.text in body must be of type string: "null"'}
  - {manager: me, config: {spec: {map: null}}, error: 'spec.map in body must be of type object: "null"'}
  - {manager: me, config: {spec: {nullableMap: {a: b}}}}
  - manager: me
    config: {metadata: {labels: null}, spec: {nullableMap: null, defaulted: null}}
    values: {/spec: {nullableMap: null, defaulted: d}}
    owns: {"/f:spec": {"f:defaulted": {}, "f:nullableMap": {}}}
- name: null keeps the members of a custom resource that others own
  kind: Widget
  steps:
  - {manager: other, config: {spec: {map: {a: b}, free: {a: {b: 1}, c: 1}}}}
  - {manager: me, config: {spec: {map: null, free: {a: null, c: null}}}, error: '1 conflict: conflict with "other": .spec.free.c'}
  - manager: me
    force: true
    config: {spec: {map: null, free: {a: null, c: null}}}
    values: {/spec/map: {a: b}, /spec/free: {a: {b: 1}, c: null}}
