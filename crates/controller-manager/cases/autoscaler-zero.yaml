controller: horizontal-pod-autoscaler
objects:
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web, namespace: shop, uid: h, resourceVersion: "9", generation: 3}
    spec:
      minReplicas: 0
      maxReplicas: 5
      scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
      metrics: [{type: External, external: {metric: {name: queue}, target: {type: AverageValue, averageValue: "2"}}}]
      behavior:
        scaleDown: {stabilizationWindowSeconds: 0, selectPolicy: Max, policies: [{type: Percent, value: 100, periodSeconds: 15}]}
        scaleUp: {stabilizationWindowSeconds: 0, selectPolicy: Max, policies: [{type: Pods, value: 4, periodSeconds: 15}]}
  - {apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop, uid: d}, spec: {replicas: 1, selector: {matchLabels: {app: web}}}, status: {replicas: 1}}
cases:
  - name: the condition is stored before the target is scaled to zero
    key: shop/web
    metrics: {external: {queue: [0]}}
    want:
      - patch: horizontalpodautoscalers.autoscaling shop web /status
        with: {status: {observedGeneration: 3, conditions: [{}, {}, {}, {type: ScaledToZero, status: "True", observedGeneration: 3}]}}
      - requeue: 15
  - name: with the condition, the target is scaled to zero
    key: shop/web
    metrics: {external: {queue: [0]}}
    with:
      HorizontalPodAutoscaler web: {status: {desiredReplicas: 0, conditions: [{type: ScaledToZero, status: "True"}]}}
    want:
      - {patch: deployments.apps shop web /scale, with: {spec: {replicas: 0}}}
      - patch: horizontalpodautoscalers.autoscaling shop web /status
        with: {status: {conditions: [{type: ScaledToZero, status: "True"}, {}, {}, {}]}}
      - {}
      - requeue: 15
  - name: the target is scaled up from zero
    key: shop/web
    metrics: {external: {queue: [5000]}}
    with:
      HorizontalPodAutoscaler web: {status: {desiredReplicas: 0, conditions: [{type: ScaledToZero, status: "True"}]}}
      Deployment web: {spec: {replicas: 0}, status: {replicas: 0}}
    want:
      - {patch: deployments.apps shop web /scale, with: {spec: {replicas: 3}}}
      - patch: horizontalpodautoscalers.autoscaling shop web /status
        with: {status: {conditions: [{type: ScaledToZero, status: "False"}, {}, {}, {}]}}
      - {}
      - requeue: 15
  - name: a target that a user has scaled to zero stays there
    key: shop/web
    metrics: {external: {queue: [5000]}}
    with:
      Deployment web: {spec: {replicas: 0}, status: {replicas: 0}}
    want:
      - patch: horizontalpodautoscalers.autoscaling shop web /status
        with: {status: {conditions: [{}, {reason: ScalingDisabled}]}}
      - requeue: 15
  - name: the condition is cleared if the target keeps its replicas
    key: shop/web
    metrics: {external: {queue: [2000]}}
    with:
      HorizontalPodAutoscaler web: {status: {desiredReplicas: 0, conditions: [{type: ScaledToZero, status: "True"}]}}
    want:
      - patch: horizontalpodautoscalers.autoscaling shop web /status
        with: {status: {conditions: [{type: ScaledToZero, status: "False"}, {}, {}, {}]}}
      - requeue: 15
