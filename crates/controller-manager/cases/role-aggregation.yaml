controller: clusterrole-aggregation-controller
objects:
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: view, uid: v, resourceVersion: "4"}, aggregationRule: {clusterRoleSelectors: [{matchLabels: {agg: view}}]}}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: a, labels: {agg: view}}, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: b, labels: {agg: view}}, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}, {apiGroups: [apps], resources: [deployments], verbs: [get]}]}
  - {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: c}, rules: [{apiGroups: [""], resources: [secrets], verbs: [get]}]}
cases:
  - name: rules are aggregated without duplicates
    key: view
    want: [{patch: clusterroles.rbac.authorization.k8s.io view, with: {rules: [{resources: [pods]}, {resources: [deployments]}]}}]
  - name: roles without an aggregation rule are left alone
    key: a
    want: []
