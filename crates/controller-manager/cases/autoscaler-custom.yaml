controller: horizontal-pod-autoscaler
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
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web, namespace: shop, uid: h, resourceVersion: "9"}
    spec:
      minReplicas: 1
      maxReplicas: 5
      scaleTargetRef: {apiVersion: example.com/v1, kind: Rollout, name: web}
      metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]
  - {apiVersion: example.com/v1, kind: Rollout, metadata: {name: web, namespace: shop, uid: r}, spec: {size: 2}, status: {ready: 2, selector: "app=web"}}
  - {apiVersion: example.com/v1, kind: Note, metadata: {name: web, namespace: shop, uid: note-uid}}
  - {kind: Pod, metadata: {name: a, namespace: shop, uid: a, labels: {app: web}}, spec: {containers: [{name: c, resources: {requests: {cpu: 1000m}}}]}, status: {phase: Running, startTime: "2029-01-01T00:00:00Z", conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-01-01T00:00:10Z"}]}}
  - {kind: Pod, metadata: {name: b, namespace: shop, uid: b, labels: {app: web}}, spec: {containers: [{name: c, resources: {requests: {cpu: 1000m}}}]}, status: {phase: Running, startTime: "2029-01-01T00:00:00Z", conditions: [{type: Ready, status: "True", lastTransitionTime: "2029-01-01T00:00:10Z"}]}}
cases:
  - name: a custom resource is scaled by its scale subresource
    key: shop/web
    metrics: {resource: {cpu: {a: 1000, b: 900}}}
    want:
      - patch: rollouts.example.com shop web /scale
        with: {spec: {replicas: 4}}
      - {patch: horizontalpodautoscalers.autoscaling shop web /status, with: {status: {currentReplicas: 2, desiredReplicas: 4}}}
      - {event: "Normal SuccessfulRescale: New size: 4; reason: cpu resource utilization (percentage of request) above target"}
      - requeue: 15
  - name: without a selector its pods are unknown
    key: shop/web
    with: {Rollout web: {status: {selector: null}}}
    want:
      - {patch: horizontalpodautoscalers.autoscaling shop web /status, with: {status: {conditions: [{type: AbleToScale, status: "True"}, {type: ScalingActive, status: "False", reason: InvalidSelector}]}}}
      - {event: "Warning SelectorRequired: selector is required"}
      - requeue: 15
  - name: a resource without its replicas field cannot be scaled
    key: shop/web
    with: {Rollout web: {spec: {size: null}}}
    want:
      - {patch: horizontalpodautoscalers.autoscaling shop web /status, with: {status: {conditions: [{type: AbleToScale, status: "False", reason: FailedGetScale}]}}}
      - {event: "Warning FailedGetScale: the spec replicas field \".spec.size\" does not exist"}
      - requeue: 15
  - name: a kind without the scale subresource cannot be scaled
    key: shop/web
    with: {HorizontalPodAutoscaler web: {spec: {scaleTargetRef: {kind: Note}}}}
    want:
      - {patch: horizontalpodautoscalers.autoscaling shop web /status, with: {status: {conditions: [{type: AbleToScale, status: "False", reason: FailedGetScale}]}}}
      - {event: "Warning FailedGetScale: the server could not find the requested resource"}
      - requeue: 15
