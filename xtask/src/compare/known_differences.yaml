# Differences from Kubernetes 1.34 that do not fail `cargo xtask compare`. Any other difference in these cases does.
# Each case has its lines as they are printed, without a sequence's steps. A line that ends in `...` is a prefix.
# A reason starts with "Newer." (Kubernetes has changed since), "Deliberate." or "Fault." (Kybern's, not fixed yet).

- reason: Newer. Later releases give these roles the events of both groups.
  cases:
    "access/view: events.k8s.io events": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/edit: events.k8s.io events": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"]
    "access/admin: events.k8s.io events": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"]
    "access/system:node: events.k8s.io events": |
      Kubernetes allows [], Kybern allows ["create", "update", "patch"]

- reason: Newer. The gates ClusterTrustBundle and PodCertificateRequest are on in 1.37.
  cases:
    "access/system:cluster-trust-bundle-discovery: certificates.k8s.io clustertrustbundles": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/system:node: certificates.k8s.io clustertrustbundles": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/system:node: certificates.k8s.io podcertificaterequests": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch", "create"]

- reason: Fault. The rule was not found in later sources of Kubernetes either. The role already has nodes/proxy.
  cases:
    "access/system:kubelet-api-admin: core nodes/statusz": |
      Kubernetes allows [], Kybern allows ["get"]

- reason: Newer. The gates DRADeviceTaintRules, DRAResourceClaimGranularStatusAuthorization and DRAExtendedResource are on in 1.37.
  cases:
    "access/system:kube-scheduler: resource.k8s.io devicetaintrules": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/system:kube-scheduler: resource.k8s.io resourceclaims/binding": |
      Kubernetes allows [], Kybern allows ["update", "patch"]
    "access/system:kube-scheduler: resource.k8s.io resourceclaims": |
      Kubernetes allows ["get", "list", "watch", "update", "patch"], Kybern allows ["get", "list", "watch", "create", "update", "patch", "delete"]

- reason: Deliberate. The metrics API is built in, so the roles have the rules that metrics-server would add.
  cases:
    "access/view: metrics.k8s.io nodes": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/edit: metrics.k8s.io nodes": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/admin: metrics.k8s.io nodes": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/view: metrics.k8s.io pods": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/edit: metrics.k8s.io pods": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]
    "access/admin: metrics.k8s.io pods": |
      Kubernetes allows [], Kybern allows ["get", "list", "watch"]

- reason: Deliberate. Kybern reports an invalid Binding as the client's error, not as an internal one.
  cases:
    "validation/binding: empty target": |
      expected:   target.name: Required value
      Kubernetes: 500 target.name: Required value
    "validation/binding: target is not a node": |
      expected:   target.kind: Unsupported value: "Shelf": supported values: "Node", "<empty>"
      Kubernetes: 500 target.kind: Unsupported value: "Shelf": supported values: "Node", "<empty>"

- reason: Fault. A ServiceCIDR has a generation. (Its finalizer would come from a controller, which the reference lacks.)
  cases:
    "defaults/servicecidrs.networking.k8s.io: case 1": |
      /metadata/finalizers: Kubernetes has nothing, Kybern has ["networking.k8s.io/service-cidr-finalizer"]
      /metadata/generation: Kubernetes has nothing, Kybern has 1

- reason: Fault. Kybern is stricter. Kubernetes' source notes the missing check as a bug, but accepts such names.
  cases:
    "validation/resourceslice: an attribute name with two slashes": |
      expected:   spec.devices[0].attributes: Invalid value: "a/b/c": must not contain more than one slash
      Kubernetes: accepted

- reason: Fault. Managed fields omit some fields that are null, dropped or added by the server.
  cases:
    "defaults/clusterroles.rbac.authorization.k8s.io: case 2": |
      /metadata/managedFields: Kubernetes has {"me Update rbac.authorization.k8s.io/v1":{"f:rules":{}}}, Kybern has nothing
    "defaults/daemonsets.apps: case 1": |
      /metadata/managedFields/me Update apps/v1/f:metadata: Kubernetes has {"f:annotations":{".":{},"f:deprecated.daemonset.template.generation":{}}}, Kybern has nothing
    "defaults/daemonsets.apps: case 2": |
      /metadata/managedFields/me Update apps/v1/f:metadata: Kubernetes has {"f:annotations":{".":{},"f:deprecated.daemonset.template.generation":{}}}, Kybern has nothing
    "defaults/nodes: case 1": |
      /metadata/managedFields/me Update v1/f:spec/f:configSource: Kubernetes has {".":{},"f:configMap":{".":{},"f:kubeletConfigKey":{},"f:name":{},"f:namespace":{}}}, Kybern has nothing
    "patches/managed: a status update owns only status fields": |
      /metadata/managedFields/controller Update apps/v1 status/f:status/f:conditions/k:{"type":"Available"}/f:lastTransitionTime: Kubernetes has {}, Kybern has nothing
      /metadata/managedFields/controller Update apps/v1 status/f:status/f:conditions/k:{"type":"Available"}/f:lastUpdateTime: Kubernetes has {}, Kybern has nothing

- reason: Fault. Kybern keeps the managed fields of an API version that is not served.
  cases:
    "patches/apply: a manager's entry is replaced across API versions": |
      /metadata/managedFields: Kubernetes has nothing, Kybern has {"me Apply apps/v1beta1":{"f:spec":{"f:replicas":{}}}}

- reason: Fault. A dry-run create in a converted version returns a resourceVersion. (The generation is newer, see the gate HPAGeneration.)
  cases:
    "defaults/events.events.k8s.io: case 1": |
      /metadata/resourceVersion: Kubernetes has nothing, Kybern has "(assigned)"
    "defaults/horizontalpodautoscalers.autoscaling: case 3": |
      /metadata/generation: Kubernetes has nothing, Kybern has 1
      /metadata/resourceVersion: Kubernetes has nothing, Kybern has "(assigned)"

- reason: Fault. A new object lacks the time of its first transition.
  cases:
    "defaults/persistentvolumes: case 1": |
      /status/lastPhaseTransitionTime: Kubernetes has "(assigned)", Kybern has nothing
    "defaults/pods: case 3": |
      /status/conditions/0/lastTransitionTime: Kubernetes has "(assigned)", Kybern has nothing

- reason: Fault. The responses to reviews differ in metadata, empty fields and texts. Kybern also lists rules of its own.
  cases:
    "defaults/selfsubjectaccessreviews.authorization.k8s.io: case 1": |
      /metadata/creationTimestamp: Kubernetes has nothing, Kybern has "(assigned)"
      /metadata/managedFields: Kubernetes has {"me Update authorization.k8s.io/v1":{"f:spec":{"f:nonResourceAttributes":{".":{},"f:path":{},"f:verb":{}}}}}, Kybern has nothing
      /status/reason: Kubernetes has nothing, Kybern has "group system:masters"
    "defaults/selfsubjectreviews.authentication.k8s.io: case 1": |
      /metadata/name: Kubernetes has nothing, Kybern has "a"
    "defaults/selfsubjectrulesreviews.authorization.k8s.io: case 1": |
      /metadata/creationTimestamp: Kubernetes has nothing, Kybern has "(assigned)"
      /metadata/name: Kubernetes has nothing, Kybern has "a"
      /spec/namespace: Kubernetes has nothing, Kybern has "n"
      /status/nonResourceRules: Kubernetes has [...
      /status/resourceRules: Kubernetes has [...
    "defaults/subjectaccessreviews.authorization.k8s.io: case 1": |
      /metadata/creationTimestamp: Kubernetes has nothing, Kybern has "(assigned)"
      /metadata/managedFields: Kubernetes has {"me Update authorization.k8s.io/v1":{"f:spec":{"f:extra":{".":{},"f:k":{}},"f:groups":{},"f:resourceAttributes":{".":{},"f:namespace":{},"f:resource":{},"f:verb":{}},"f:user":{}}}}, Kybern has nothing
      /status/reason: Kubernetes has nothing, Kybern has ""
    "defaults/tokenreviews.authentication.k8s.io: case 1": |
      /metadata/creationTimestamp: Kubernetes has nothing, Kybern has "(assigned)"
      /metadata/managedFields: Kubernetes has {"me Update authentication.k8s.io/v1":{"f:spec":{"f:audiences":{},"f:token":{}}}}, Kybern has nothing
      /status/authenticated: Kubernetes has nothing, Kybern has false
      /status/error: Kubernetes has "invalid bearer token", Kybern has "the token is not valid"
      /status/user: Kubernetes has {}, Kybern has nothing

- reason: Fault. With the strategy OnDelete, Kybern omits the missing values of rollingUpdate instead of returning 0.
  cases:
    "sequences/DaemonSet: seed 7": |
      at step 6: /spec/updateStrategy/rollingUpdate/maxSurge: Kubernetes has 0, Kybern has nothing
    "sequences/DaemonSet: seed 26": |
      at step 10: /spec/updateStrategy/rollingUpdate/maxUnavailable: Kubernetes has 0, Kybern has nothing
    "sequences/DaemonSet: seed 28": |
      at step 8: /spec/updateStrategy/rollingUpdate/maxUnavailable: Kubernetes has 0, Kybern has nothing
    "sequences/DaemonSet: seed 35": |
      at step 4: /spec/updateStrategy/rollingUpdate/maxSurge: Kubernetes has 0, Kybern has nothing
      /spec/updateStrategy/rollingUpdate/maxUnavailable: Kubernetes has 0, Kybern has nothing

- reason: Fault. An update that only adds an empty value does not raise the generation.
  cases:
    "sequences/NetworkPolicy: seed 21": |
      at step 2: /metadata/generation: Kubernetes has 2, Kybern has 1
    "sequences/NetworkPolicy: seed 25": |
      at step 10: /metadata/generation: Kubernetes has 3, Kybern has 2
    "sequences/NetworkPolicy: seed 41": |
      at step 11: /metadata/generation: Kubernetes has 6, Kybern has 5
