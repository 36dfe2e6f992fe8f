controller: pvc-protection-controller
objects:
  - {kind: PersistentVolumeClaim, metadata: {name: data, namespace: shop, uid: c, resourceVersion: "10", finalizers: [kubernetes.io/pvc-protection]}, status: {phase: Bound}}
cases:
  - name: a claim without pods is unused
    key: shop/data
    want:
      - patch: persistentvolumeclaims shop data /status
        with: {status: {conditions: [{type: Unused, status: "True", reason: NoPodsUsingPVC, lastTransitionTime: "2030-01-01T00:00:00Z"}]}}
  - name: an unscheduled pod uses its claim, and other conditions stay
    key: shop/data
    with: {PersistentVolumeClaim data: {status: {conditions: [{type: Unused, status: "True"}, {type: Resizing, status: "True"}]}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}, status: {phase: Pending}}]
    want:
      - patch: persistentvolumeclaims shop data /status
        with: {status: {conditions: [{type: Resizing}, {type: Unused, status: "False", reason: PodUsingPVC}]}}
  - name: a terminated pod does not use its claim
    key: shop/data
    with: {PersistentVolumeClaim data: {status: {conditions: [{type: Unused, status: "True"}]}}}
    objects: [{kind: Pod, metadata: {name: p, namespace: shop, uid: p}, spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}, status: {phase: Succeeded}}]
    want: []
  - name: an unbound claim gets no condition
    key: shop/data
    with: {PersistentVolumeClaim data: {status: {phase: Pending}}}
    want: []
