controller: validatingadmissionpolicy-status-controller
objects:
  - apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    metadata: {name: p, uid: p, generation: 2}
    spec:
      matchConstraints: {resourceRules: [{apiGroups: [apps], apiVersions: [v1], resources: [deployments], operations: ["*"]}]}
      validations: [{expression: object.spec.replicas < 5}, {expression: object.spec.size < 5}]
    status: {observedGeneration: 1, typeChecking: {expressionWarnings: [{fieldRef: "a", warning: "b"}]}}
cases:
  - name: expressions that do not match the schema cause warnings
    key: p
    want:
      - {patch: validatingadmissionpolicies.admissionregistration.k8s.io p /status, with: {status: {observedGeneration: 2, typeChecking: {expressionWarnings: [{fieldRef: "spec.validations[1].expression", warning: "apps/v1, Kind=Deployment: ERROR: <input>:1:12: undefined field 'size'\n | object.spec.size < 5\n | ...........^\n"}]}}}}
  - name: old warnings are removed if there are no errors
    key: p
    with: {ValidatingAdmissionPolicy p: {spec: {validations: [{expression: object.spec.replicas < 5}]}}}
    want:
      - {patch: validatingadmissionpolicies.admissionregistration.k8s.io p /status, with: {status: {observedGeneration: 2, typeChecking: {expressionWarnings: null}}}}
  - name: a generation is checked once
    key: p
    with: {ValidatingAdmissionPolicy p: {status: {observedGeneration: 2}}}
    want: []
