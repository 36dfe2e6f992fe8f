# A custom resource for the console's tests.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: consoletests.e2e.example.com}
spec:
  group: e2e.example.com
  scope: Namespaced
  names: {plural: consoletests, kind: ConsoleTest}
  versions:
  - name: v1
    served: true
    storage: true
    additionalPrinterColumns: [{name: Colour, type: string, jsonPath: .spec.colour}]
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
