# Strategic merge patches and merge patches on built-in kinds.
- name: a new container keeps a port that it has for both TCP and UDP
  kind: PodTemplate
  steps:
  - create: {template: {spec: {containers: [{name: c, image: i}]}}}
  - strategic: {template: {spec: {containers: [{name: dns, image: i,
      ports: [{containerPort: 53, protocol: TCP}, {containerPort: 53, protocol: UDP}]}]}}}
    values: {/template/spec/containers/0/ports: [{containerPort: 53, protocol: TCP}, {containerPort: 53, protocol: UDP}]}
  - strategic: {template: {spec: {containers: [{name: c,
      ports: [{containerPort: 54, protocol: TCP}, {containerPort: 54, protocol: UDP}]}]}}}
    values: {/template/spec/containers/1/ports/1: {containerPort: 54, protocol: UDP}}
- name: ports with the same number come together when another port is patched
  kind: Service
  steps:
  - create: {spec: {ports: [{name: a, port: 53}, {name: b, port: 80}, {name: c, port: 53, protocol: UDP}]}}
  - strategic: {spec: {ports: [{name: d, port: 81}]}}
    values: {/spec/ports/0/name: d, /spec/ports/1/name: a, /spec/ports/2/name: c, /spec/ports/3/name: b}
- name: a Service that becomes an ExternalName loses its internal traffic policy
  kind: Service
  steps:
  - {create: {spec: {ports: [{port: 80}]}}, values: {/spec/internalTrafficPolicy: Cluster}}
  - {merge: {spec: {type: ExternalName, externalName: example.com}}, absent: [/spec/internalTrafficPolicy]}
