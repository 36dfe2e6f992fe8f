- name: a dependent goes with its last owner
  steps:
    - create ConfigMap a
    - create ConfigMap b
    - create Secret c: {owners: [$owner ConfigMap a, $owner ConfigMap b]}
    - delete ConfigMap a
    - delete ConfigMap b
- name: foreground deletion waits for the whole chain
  steps:
    - create ConfigMap a
    - create ConfigMap b: {owners: [$owner ConfigMap a]}
    - create Secret c: {owners: [$owner ConfigMap b], finalizers: [example.com/hold]}
    - delete ConfigMap a: {propagationPolicy: Foreground}
    - set Secret c: {finalizers: null}
- name: foreground deletion does not wait for a dependent that stops blocking
  steps:
    - create ConfigMap a
    - create Secret b: {owners: [$owner ConfigMap a], finalizers: [example.com/hold]}
    - delete ConfigMap a: {propagationPolicy: Foreground}
    - set Secret b: {owners.0.blockOwnerDeletion: false}
- name: foreground deletion keeps a dependent with another owner
  steps:
    - create ConfigMap a
    - create ConfigMap b
    - create Secret c: {owners: [$owner ConfigMap a, $owner ConfigMap b]}
    - delete ConfigMap a: {propagationPolicy: Foreground}
- name: a cycle is deleted
  steps:
    - create ConfigMap a
    - create ConfigMap b: {owners: [$owner ConfigMap a]}
    - set ConfigMap a: {owners: [$owner ConfigMap b]}
    - delete ConfigMap a: {propagationPolicy: Foreground}
- name: orphaning waits for a dependent that cannot be changed
  steps:
    - create ConfigMap a
    - create Secret b: {owners: [$owner ConfigMap a], deny: UPDATE}
    - create Secret c: {owners: [$owner ConfigMap a]}
    - delete ConfigMap a: {propagationPolicy: Orphan}
    - set Secret b: {deny: null}
- name: the orphan finalizer of a dependent ends the cascade
  steps:
    - create ConfigMap a
    - create ConfigMap b: {owners: [$owner ConfigMap a], finalizers: [orphan]}
    - create Secret c: {owners: [$owner ConfigMap b]}
    - delete ConfigMap a
- name: an owner that a finalizer holds keeps its dependents
  steps:
    - create ConfigMap a: {finalizers: [example.com/hold]}
    - create Secret b: {owners: [$owner ConfigMap a]}
    - delete ConfigMap a
    - set ConfigMap a: {finalizers: null}
- name: only a served kind and version can be missing
  steps:
    - create Secret kind: {owners: [{apiVersion: example.com/v1, kind: Unknown, name: a, uid: $id-a}]}
    - create Secret version: {owners: [{apiVersion: apps/v1beta2, kind: Deployment, name: b, uid: $id-b}]}
    - create Secret served: {owners: [{apiVersion: apps/v1, kind: Deployment, name: c, uid: $id-c}]}
- name: an owner needs both its name and its UID
  steps:
    - create ConfigMap a
    - create Secret name: {owners: [$owner ConfigMap a], owners.0.name: other}
    - create Secret other: {owners: [$owner ConfigMap a], owners.0.uid: $id}
- name: ownership works only from the cluster scope into a namespace
  steps:
    - create ConfigMap a
    - create ClusterRole b: {owners: [$owner ConfigMap a]}
    - create Secret c: {owners: [$owner ClusterRole b]}
    - delete ConfigMap a
    - delete ClusterRole b
- name: a claim survives a change of the served version
  slow: true
  steps:
    - create CustomResourceDefinition widgets: {spec.versions.0.served: false, spec.versions.1.served: true}
    - create Secret probe: {owners: [{apiVersion: $id.example.com/v1alpha1, kind: Widget, name: a, uid: $id}]}
    - await deleted Secret probe
    - set CustomResourceDefinition widgets: {spec.versions.0.served: true, spec.versions.1.served: false}
    - and create Widget db
    - and create PersistentVolumeClaim data: {owners: [$owner Widget db]}
    - pause 35
    - delete Widget db
- name: a dependent is collected after the definition of its owner has gone
  slow: true
  steps:
    - create CustomResourceDefinition widgets
    - create Widget db
    - create Secret probe: {owners: [$owner Widget db], owners.0.uid: $id}
    - await deleted Secret probe
    - create Secret password: {owners: [$owner Widget db], deny: DELETE}
    - create Secret marker: {owners: [$owner CustomResourceDefinition widgets]}
    - delete CustomResourceDefinition widgets
    - await deleted Secret marker
    - create Deployment delay: {replicas: 1, spec.minReadySeconds: 2}
    - await Deployment delay NewReplicaSetAvailable
    - set Secret password: {deny: null}
- name: a dependent stays if the definition of its owner is removed by force
  slow: true
  steps:
    - create CustomResourceDefinition widgets
    - create Widget db: {finalizers: [example.com/hold]}
    - create Secret probe: {owners: [$owner Widget db], owners.0.uid: $id}
    - await deleted Secret probe
    - create Secret password: {owners: [$owner Widget db]}
    - delete CustomResourceDefinition widgets
    - set CustomResourceDefinition widgets: {finalizers: null}
    - create Deployment delay: {replicas: 1, spec.minReadySeconds: 2}
    - await Deployment delay NewReplicaSetAvailable
- name: foreground deletion ends when a dependent from another scope is gone
  steps:
    - create ConfigMap a
    - create ClusterRole b: {owners: [$owner ConfigMap a]}
    - delete ConfigMap a: {propagationPolicy: Foreground}
    - delete ClusterRole b
- name: a dependent of an owner and of its other dependent is deleted in the foreground
  nodes: 0
  steps:
    - create ConfigMap a
    - create ConfigMap b: {owners: [$owner ConfigMap a]}
    - create Secret c: {owners: [$owner ConfigMap a, $owner ConfigMap b]}
    - delete ConfigMap a: {propagationPolicy: Foreground}
