controller: flow-schema-controller
objects:
  - {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, metadata: {name: a, uid: a}, spec: {priorityLevelConfiguration: {name: l}}}
cases:
  - name: the priority level does not exist
    key: a
    want:
      - {patch: flowschemas.flowcontrol.apiserver.k8s.io a /status, with: {status: {conditions: [{type: Dangling, status: "True", reason: NotFound, message: "This FlowSchema references the PriorityLevelConfiguration object named \"l\" but there is no such object", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
  - name: the priority level exists
    key: a
    objects: [{apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, metadata: {name: l, uid: l}}]
    want:
      - {patch: flowschemas.flowcontrol.apiserver.k8s.io a /status, with: {status: {conditions: [{type: Dangling, status: "False", reason: Found, message: "This FlowSchema references the PriorityLevelConfiguration object named \"l\" and it exists", lastTransitionTime: "2030-01-01T00:00:00Z"}]}}}
