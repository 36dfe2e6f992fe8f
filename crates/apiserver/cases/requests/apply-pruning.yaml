# What server-side apply removes when a manager stops applying a field.
- name: a dropped probe or hook goes with its defaults
  kind: PodTemplate
  steps:
  - apply: {template: {spec: {containers: [{name: c, image: i, livenessProbe: {httpGet: {port: 1}},
      readinessProbe: {exec: {command: [x]}}, lifecycle: {preStop: {httpGet: {port: 1}}}}]}}}
    values: {/template/spec/containers/0/livenessProbe/httpGet/scheme: HTTP}
  - apply: {template: {spec: {containers: [{name: c, image: i}]}}}
    absent: [/template/spec/containers/0/livenessProbe, /template/spec/containers/0/readinessProbe,
      /template/spec/containers/0/lifecycle]
- name: a probe changes its handler
  kind: PodTemplate
  steps:
  - apply: {template: {spec: {containers: [{name: c, image: i, livenessProbe: {httpGet: {port: 1}}}]}}}
  - apply: {template: {spec: {containers: [{name: c, image: i, livenessProbe: {tcpSocket: {port: 1}}}]}}}
    values: {/template/spec/containers/0/livenessProbe/tcpSocket: {port: 1}}
    absent: [/template/spec/containers/0/livenessProbe/httpGet]
- name: a volume changes its type
  kind: PodTemplate
  base: {template: {spec: {containers: [{name: c, image: i}]}}}
  steps:
  - apply: {template: {spec: {volumes: [{name: v, configMap: {name: m}}]}}}
  - apply: {template: {spec: {volumes: [{name: v, secret: {secretName: s}}]}}}
    values: {/template/spec/volumes: [{name: v, secret: {secretName: s, defaultMode: 420}}]}
  - apply: {template: {spec: {volumes: [{name: v, hostPath: {path: /a}}]}}}
  - apply: {template: {spec: {volumes: [{name: v, projected: {sources: [{secret: {name: s}}]}}]}}}
  - apply: {template: {spec: {volumes: [{name: v, emptyDir: {}}]}}}
    values: {/template/spec/volumes: [{name: v, emptyDir: {}}]}
- name: a block stays while another manager owns a part of it
  kind: PodTemplate
  steps:
  - apply: {template: {spec: {containers: [{name: c, image: i, securityContext: {runAsUser: 1}}]}}}
  - {manager: other, strategic: {template: {spec: {containers: [{name: c, securityContext: {runAsGroup: 2}}]}}}}
  - apply: {template: {spec: {containers: [{name: c, image: i}]}}}
    values: {/template/spec/containers/0/securityContext: {runAsGroup: 2}}
- name: a list item goes although another manager has updated one of its fields
  kind: PodTemplate
  steps:
  - apply: {template: {spec: {containers: [{name: c, image: i}, {name: d, image: i}]}}}
  - {manager: other, strategic: {template: {spec: {containers: [{name: d, image: j}]}}}}
  - {apply: {template: {spec: {containers: [{name: c, image: i}]}}}, absent: [/template/spec/containers/1]}
- name: a list item stays if another manager applies it
  kind: PodTemplate
  steps:
  - apply: {template: {spec: {containers: [{name: c, image: i}, {name: d, image: i, tty: true}]}}}
  - {manager: other, apply: {template: {spec: {containers: [{name: d, image: i}]}}}}
  - apply: {template: {spec: {containers: [{name: c, image: i}]}}}
    values: {/template/spec/containers/1/image: i}
    absent: [/template/spec/containers/1/tty]
- name: a Deployment changes from a rolling update to Recreate
  apiVersion: apps/v1
  kind: Deployment
  base: &workload
    spec:
      selector: {matchLabels: {app: a}}
      template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c, image: i}]}}
  steps:
  - apply: {spec: {strategy: {rollingUpdate: {maxSurge: 1}}}}
  - {apply: {spec: {strategy: {type: Recreate}}}, values: {/spec/strategy: {type: Recreate}}}
- name: a DaemonSet loses its rolling update
  apiVersion: apps/v1
  kind: DaemonSet
  base: *workload
  steps:
  - apply: {spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 2}}}}
  - {apply: {spec: {updateStrategy: {type: OnDelete}}}, values: {/spec/updateStrategy: {type: OnDelete}}}
- name: an autoscaler loses its behavior
  apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  base: {spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: d}}}
  steps:
  - apply: {spec: {behavior: {scaleDown: {stabilizationWindowSeconds: 60}}}}
  - {apply: {}, absent: [/spec/behavior]}
- name: a block of a custom resource goes with its defaults
  kind: Widget
  properties:
    spec:
      type: object
      properties:
        name: {type: string}
        o: {type: object, properties: {a: {type: string}, b: {type: string, default: B}}}
        listeners:
          type: array
          x-kubernetes-list-type: map
          x-kubernetes-list-map-keys: [port]
          items:
            type: object
            properties:
              port: {type: integer, default: 80}
              tls: {type: object, properties: {mode: {type: string, default: Terminate}, secret: {type: string}}}
  steps:
  - apply: {spec: {name: x, o: {a: a}, listeners: [{tls: {secret: s}}]}}
    values: {/spec/o: {a: a, b: B}}
    owns: {"/f:spec/f:listeners": {'k:{"port":80}': {".": {}, "f:tls": {"f:secret": {}}}}}
  - {apply: {spec: {name: x, listeners: [{port: 80}]}}, values: {/spec: {name: x, listeners: [{port: 80}]}}}
- name: unknown fields are owned themselves, and stay while another manager applies them
  kind: Widget
  properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}}
  steps:
  - apply: {spec: {x: 1, free: {a: 1}, own: {a: 1}}}
    owns: {"/f:spec/f:free": {".": {}, "f:a": {}}}
  - {manager: other, apply: {spec: {free: {b: 1}}}}
  - {apply: {spec: {x: 1}}, values: {/spec: {x: 1, free: {b: 1}}}}
- name: a map that another manager has created stays when its last entry goes
  since: "1.36"
  kind: Widget
  properties: {spec: {type: object, properties: {x: {type: integer}, map: {type: object, additionalProperties: {type: string}}}}}
  steps:
  - {manager: other, create: {spec: {map: {}}}}
  - apply: {spec: {x: 1, map: {a: b}}}
  - {apply: {spec: {x: 1}}, values: {/spec: {x: 1, map: {}}}}
- name: a block that another manager has created goes with its last field
  kind: PodTemplate
  steps:
  - manager: other
    create: {template: {spec: {containers: [{name: c, image: i, env: [{name: E, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]}]}}}
  - force: true
    apply: {template: {spec: {containers: [{name: c, env: [{name: E, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.uid}}}]}]}}}
  - apply: {template: {spec: {containers: [{name: c, env: [{name: E, value: x}]}]}}}
    values: {/template/spec/containers/0/env: [{name: E, value: x}]}
- name: an emptied emptyDir stays an emptyDir
  kind: PodTemplate
  steps:
  - apply: {template: {spec: {containers: [{name: c, image: i, securityContext: {runAsUser: 1}}], volumes: [{name: v, emptyDir: {medium: Memory}}]}}}
  - apply: {template: {spec: {containers: [{name: c, image: i}], volumes: [{name: v, emptyDir: {}}]}}}
    values: {/template/spec/volumes: [{name: v, emptyDir: {}}]}
- name: an emptied selector stays
  apiVersion: policy/v1
  kind: PodDisruptionBudget
  steps:
  - apply: {spec: {minAvailable: 1, selector: {matchLabels: {a: b}}}}
  - {apply: {spec: {minAvailable: 1, selector: {}}}, values: {/spec/selector: {}}}
