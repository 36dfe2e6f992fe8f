controller: disruption-controller
definitions:
  - spec:
      group: example.com
      scope: Namespaced
      names: {plural: rollouts, singular: rollout, kind: Rollout, listKind: RolloutList}
      versions:
        - name: v1
          served: true
          storage: true
          schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
          subresources: {scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.ready, labelSelectorPath: .status.selector}}
    status: {acceptedNames: {plural: rollouts, singular: rollout, kind: Rollout, listKind: RolloutList}, conditions: [{type: NamesAccepted, status: "True"}, {type: Established, status: "True"}]}
  - spec:
      group: example.com
      scope: Namespaced
      names: {plural: notes, singular: note, kind: Note, listKind: NoteList}
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
    status: {acceptedNames: {plural: notes, singular: note, kind: Note, listKind: NoteList}, conditions: [{type: NamesAccepted, status: "True"}, {type: Established, status: "True"}]}
objects:
  - {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web, namespace: shop, uid: b, generation: 1, resourceVersion: "10"}, spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}}
  - {apiVersion: example.com/v1, kind: Rollout, metadata: {name: web, namespace: shop, uid: r}, spec: {size: 4}}
  - {apiVersion: example.com/v1, kind: Note, metadata: {name: web, namespace: shop, uid: note-uid}}
  - {kind: Pod, metadata: {name: a, namespace: shop, uid: a, labels: {app: web}, ownerReferences: [{apiVersion: example.com/v1, kind: Rollout, name: web, uid: r, controller: true}]}, status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}
  - {kind: Pod, metadata: {name: b, namespace: shop, uid: b, labels: {app: web}, ownerReferences: [{apiVersion: example.com/v1, kind: Rollout, name: web, uid: r, controller: true}]}, status: {phase: Running, conditions: [{type: Ready, status: "True"}]}}
cases:
  - name: maxUnavailable is relative to the scale of the pods' controller
    key: shop/web
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {currentHealthy: 2, desiredHealthy: 3, expectedPods: 4, disruptionsAllowed: 0}}}]
  - name: a minAvailable percentage is relative to the scale of the pods' controller
    key: shop/web
    with: {PodDisruptionBudget web: {spec: {maxUnavailable: null, minAvailable: "25%"}}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {desiredHealthy: 1, expectedPods: 4, disruptionsAllowed: 1}}}]
  - name: a ReplicaSet owned by a custom resource uses its own scale
    key: shop/web
    with:
      Pod a: {metadata: {ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-1, uid: s, controller: true}]}}
      Pod b: {metadata: {ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-1, uid: s, controller: true}]}}
    objects:
      - {apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web-1, namespace: shop, uid: s, ownerReferences: [{apiVersion: example.com/v1, kind: Rollout, name: web, uid: r, controller: true}]}, spec: {replicas: 2}}
    want: [{patch: poddisruptionbudgets.policy shop web /status, with: {status: {desiredHealthy: 1, expectedPods: 2, disruptionsAllowed: 1}}}]
  - name: a kind without the scale subresource blocks all evictions
    key: shop/web
    with:
      Pod a: {metadata: {ownerReferences: [{apiVersion: example.com/v1, kind: Note, name: web, uid: note-uid, controller: true}]}}
    want:
      - {event: "Warning CalculateExpectedPodCountFailed: Failed to calculate the number of expected pods: notes.example.com does not implement the scale subresource"}
      - {patch: poddisruptionbudgets.policy shop web /status, with: {status: {disruptionsAllowed: 0, conditions: [{status: "False", reason: SyncFailed}]}}}
