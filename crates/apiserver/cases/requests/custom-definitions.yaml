# Schemas that a CustomResourceDefinition may and may not have.
- name: combinations below the root may mention undeclared fields
  kind: Widget
  properties:
    any: {type: object, anyOf: [{properties: {a: {minLength: 1}}}]}
    one: {type: object, additionalProperties: {type: string}, oneOf: [{properties: {a: {minLength: 2}}}]}
    none: {type: object, x-kubernetes-preserve-unknown-fields: true, not: {required: [a], properties: {a: {maxLength: 1}}}}
  steps:
  - {create: {one: {a: x}}, error: must validate one and only one schema}
  - {create: {none: {a: x}}, error: must not validate the schema}
  - create: {any: {}, one: {a: xx}, none: {a: xx}}
- name: unusual schemas are accepted
  kind: Widget
  properties:
    metadata: {type: object, nullable: false}
    list: {type: array, items: {type: string, enum: [], default: null, definitions: {}}}
    closed: {type: object, anyOf: [{additionalProperties: false}]}
    free: {x-kubernetes-preserve-unknown-fields: true, properties: {a: {type: string, x-kubernetes-validations: [{rule: "true"}]}}}
    pod: &embedded {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
    job: {<<: *embedded, properties: {metadata: {type: object, default: {labels: {a: b}}}}}
  steps:
  - {create: {list: [a], job: {apiVersion: v1, kind: Job}}, values: {/job/metadata/labels/a: b}}
- name: invalid schemas are rejected
  apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  base: {spec: {group: invalid.example.com, scope: Cluster, names: {plural: widgets, kind: Widget}}}
  steps:
  - error: "default.kind: Required value"
    create: {metadata: &name {name: widgets.invalid.example.com}, spec: {versions: [{<<: &v1 {name: v1, served: true, storage: true}, schema: {openAPIV3Schema:
      {type: object, default: {}}}}]}}
  - error: "properties[a]: Required value: because it is defined in"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, anyOf: [{properties: {a: {minLength: 1}}}]}}}]}}
  - error: "must not specify anything other than name and generateName"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {metadata: {type: object, description: x}}}}}]}}
  - error: "must not be set in top-level metadata"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {metadata: {type: object, properties: {name: {type: string, default: a}}}}}}}]}}
  - error: "must be object"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {metadata: {type: string}}}}}]}}
  - error: "must be string"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {kind: {type: integer}}}}}]}}
  - error: "is not supported"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, $schema: x}}}}}]}}
  - error: "must be array if x-kubernetes-list-type is specified"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, x-kubernetes-list-type: ""}}}}}]}}
  - error: "uniqueItems cannot be set to true"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: array, items: {type: string}, allOf: [{uniqueItems: true}]}}}}}]}}
  - error: "$ref is not supported"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: object, not: {$ref: x}}}}}}]}}
  - error: "must be empty to be structural"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: object, anyOf: [{properties: {b: {type: string}}}]}}}}}]}}
  - error: "must be object if x-kubernetes-embedded-resource is true"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}}}}}]}}
  - error: "default.kind: Required value"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {<<: *embedded, default: {apiVersion: v1}}}}}}]}}
  - error: "must be string"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {<<: *embedded, properties: {apiVersion: {type: integer}}}}}}}]}}
  - error: "must not be used inside of resource meta"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {<<: *embedded, properties: {metadata: *embedded}}}}}}]}}
  - error: "must result in valid metadata"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {<<: *embedded, properties: {metadata: {type: object, properties: {name: {type: string, default: a/b}}}}}}}}}]}}
  - error: "must not be set inside additionalProperties"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {<<: *embedded, properties: {metadata: {type: object, additionalProperties: {type: string, default: a}}}}}}}}]}}
  - error: "error parsing regexp: invalid repeat count"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, pattern: 'a{1001}'}}}}}]}}
  - error: "error parsing regexp: invalid repeat count"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, pattern: '(a{100}){11}'}}}}}]}}
  - error: "error parsing regexp: invalid or unsupported Perl syntax"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, pattern: '(?x)a'}}}}}]}}
  - error: "error parsing regexp: invalid character class range"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, pattern: '[a--b]'}}}}}]}}
  - error: "error parsing regexp: invalid nested repetition operator"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, pattern: 'a**'}}}}}]}}
  - error: "error parsing regexp: invalid escape sequence"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, pattern: '\u0041'}}}}}]}}
  - error: "decimal clause can only be used on integers, was given string"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: "'%d'.format([self]) == ''"}]}}}}}]}}
  - error: "index 1 out of range"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: "'%s %s'.format([self]) == ''"}]}}}}}]}}
  - error: "too many arguments"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: "'%%'.format([self]) == ''"}]}}}}}]}}
  - error: "invalid matches argument"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: "self.matches('(?x)a')"}]}}}}}]}}
  - error: "may not be set if oldSelf is not used in rule"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: "true", optionalOldSelf: false}]}}}}}]}}
  - error: "reason: Unsupported value"
    create: {metadata: *name, spec: {versions: [{<<: *v1, schema: {openAPIV3Schema:
      {type: object, properties: {a: {type: string, maxLength: 9, x-kubernetes-validations: [{rule: "true", reason: ""}]}}}}}]}}
