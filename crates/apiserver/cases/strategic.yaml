# Strategic merge patches. `schema` names the OpenAPI definition of the patched value.
- name: containers merge by name, and the others are kept
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a, image: "1"}, {name: b, image: "1"}]}
  patch: {containers: [{name: b, image: "2"}]}
  result: {containers: [{name: a, image: "1"}, {name: b, image: "2"}]}
- name: a new container comes first
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a}]}
  patch: {containers: [{name: b, env: [{name: X, value: "1"}]}]}
  result: {containers: [{name: b, env: [{name: X, value: "1"}]}, {name: a}]}
- name: patched containers follow the order of the patch, and the others keep their position
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a}, {name: b}, {name: c}]}
  patch: {containers: [{name: new}, {name: c, image: x}, {name: b, image: x}]}
  result: {containers: [{name: new}, {name: a}, {name: c, image: x}, {name: b, image: x}]}
- name: an item that is deleted and listed again is recreated
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a, image: "1"}]}
  patch: {containers: [{name: a, workingDir: /}, {name: a, $patch: delete}]}
  result: {containers: [{name: a, workingDir: /}]}
- name: $patch delete removes an item, and null removes a field
  schema: io.k8s.api.core.v1.PodSpec
  current: {nodeName: node, containers: [{name: a}, {name: b}]}
  patch: {nodeName: null, containers: [{name: a, $patch: delete}]}
  result: {containers: [{name: b}]}
- name: $patch replace in a list keeps only what the patch names
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a}, {name: b}]}
  patch: {containers: [{name: c}, {$patch: replace}]}
  result: {containers: [{name: c}]}
- name: $patch replace in an object
  schema: io.k8s.api.core.v1.PodSpec
  current: {securityContext: {runAsUser: 1, runAsGroup: 2}}
  patch: {securityContext: {$patch: replace, fsGroup: 3}}
  result: {securityContext: {fsGroup: 3}}
- name: atomic lists are replaced
  schema: io.k8s.api.core.v1.Container
  current: {args: [a, b]}
  patch: {args: [c]}
  result: {args: [c]}
- name: $setElementOrder orders merged lists
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a}, {name: b}, {name: server-side}]}
  patch: {$setElementOrder/containers: [{name: c}, {name: b}, {name: a}], containers: [{name: c}]}
  result: {containers: [{name: c}, {name: b}, {name: a}, {name: server-side}]}
- name: $setElementOrder also works without other changes
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a}, {name: b}]}
  patch: {$setElementOrder/containers: [{name: b}, {name: a}]}
  result: {containers: [{name: b}, {name: a}]}
- name: $retainKeys drops the other members of a union
  schema: io.k8s.api.apps.v1.DeploymentSpec
  current: {strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1}}}
  patch: {strategy: {$retainKeys: [type], type: Recreate}}
  result: {strategy: {type: Recreate}}
- name: lists of scalars are merged, and items can be deleted
  schema: io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta
  current: {finalizers: [x/a, x/b]}
  patch: {$deleteFromPrimitiveList/finalizers: [x/a], finalizers: [x/c, x/b]}
  result: {finalizers: [x/c, x/b]}
- name: an item that $setElementOrder does not name is refused
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a}]}
  patch: {$setElementOrder/containers: [{name: a}], containers: [{name: b}]}
  error: "doesn't match $setElementOrder list"
- name: $retainKeys has to name what the patch sets
  schema: io.k8s.api.apps.v1.DeploymentSpec
  current: {strategy: {type: RollingUpdate}}
  patch: {strategy: {$retainKeys: [rollingUpdate], type: Recreate}}
  error: invalid patch format of retainKeys
- name: maps merge key by key
  schema: io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta
  current: {labels: {a: "1", b: "2"}}
  patch: {labels: {a: null, c: "3"}}
  result: {labels: {b: "2", c: "3"}}
- name: an item without its merge key is refused
  schema: io.k8s.api.core.v1.PodSpec
  current: {containers: [{name: a}]}
  patch: {containers: [{image: x}]}
  error: 'map: map[image:x] does not contain declared merge key: name'
- name: an unknown directive is refused
  schema: io.k8s.api.core.v1.PodSpec
  current: {}
  patch: {$patch: explode}
  error: 'unknown patch type: explode'
- name: apiVersion and kind in a patch are ignored
  schema: io.k8s.api.autoscaling.v1.Scale
  current: {apiVersion: autoscaling/v1, kind: Scale, spec: {replicas: 1}}
  patch: {apiVersion: apps/v1, kind: Deployment, spec: {replicas: 2}}
  result: {apiVersion: autoscaling/v1, kind: Scale, spec: {replicas: 2}}
