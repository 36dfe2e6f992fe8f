controller: namespace-controller
discovered: [wardle.example.com/v1]
objects:
  - {kind: Namespace, metadata: {name: shop, uid: "n", deletionTimestamp: "2030-01-01T00:00:00Z"}, spec: {finalizers: [kubernetes]}, status: {phase: Terminating}}
cases:
  - name: pods are deleted first
    key: shop
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p}}
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}
    want: [{require-current: namespaces shop}, {batch: [{delete: pods shop p, uid: p}]}]
  - name: while pods terminate, nothing else is deleted, and the conditions report this
    key: shop
    objects:
      - {kind: Pod, metadata: {name: p, namespace: shop, uid: p, deletionTimestamp: "2030-01-01T00:00:00Z"}}
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}
    want:
      - require-current: namespaces shop
      - patch: namespaces shop /status
        with:
          status:
            conditions:
              - {type: NamespaceDeletionDiscoveryFailure, status: "False", reason: ResourcesDiscovered, message: All resources successfully discovered}
              - {type: NamespaceDeletionGroupVersionParsingFailure, status: "False", reason: ParsedGroupVersions, message: All legacy kube types successfully parsed}
              - {type: NamespaceDeletionContentFailure, status: "False", reason: ContentDeleted, message: "All content successfully deleted, may be waiting on finalization"}
              - {type: NamespaceContentRemaining, status: "True", reason: SomeResourcesRemain, message: "Some resources are remaining: pods. has 1 resource instances"}
              - {type: NamespaceFinalizersRemaining, status: "False", reason: ContentHasNoFinalizers, message: All content-preserving finalizers finished}
  - name: remaining finalizers and deletion failures are reported
    key: shop
    failure: "no"
    objects:
      - {apiVersion: apps/v1, kind: Deployment, metadata: {name: d, namespace: shop, uid: d, deletionTimestamp: "2030-01-01T00:00:00Z", finalizers: [example.com/hold]}}
    want:
      - require-current: namespaces shop
      - patch: namespaces shop /status
        with:
          status:
            conditions:
              - {}
              - {}
              - {type: NamespaceDeletionContentFailure, status: "True", reason: ContentDeletionFailed, message: "Failed to delete all resource types, 1 remaining: no"}
              - {message: "Some resources are remaining: deployments.apps has 1 resource instances"}
              - {status: "True", reason: SomeFinalizersRemain, message: "Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances"}
  - name: after the pods, the remaining objects of this namespace are deleted
    key: shop
    objects:
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}
      - {kind: ConfigMap, metadata: {name: c, namespace: shopping, uid: d}}
    want: [{require-current: namespaces shop}, {batch: [{delete: configmaps shop c, uid: c}]}]
  - name: an empty namespace is finalized with its events, after a check against the server
    key: shop
    want:
      - require-current: namespaces shop
      - batch: [{delete: events shop}]
      - {}
      - update: namespaces shop /finalize
        object: {kind: Namespace, metadata: {name: shop}, spec: {finalizers: []}}
  - name: an active namespace is left alone
    key: shop
    with: {Namespace shop: {metadata: {deletionTimestamp: null}}}
    objects: [{kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}]
    want: []
  - name: an unavailable extension API server blocks finalization
    key: shop
    objects:
      - &metrics {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1beta1.metrics.k8s.io}, spec: {group: metrics.k8s.io, version: v1beta1, groupPriorityMinimum: 100, versionPriority: 100, service: {namespace: kube-system, name: metrics-server}}, status: {conditions: [{type: Available, status: "False"}]}}
    want:
      - require-current: namespaces shop
      - patch: namespaces shop /status
        with:
          status:
            conditions:
              - {type: NamespaceDeletionDiscoveryFailure, status: "True", reason: DiscoveryFailed, message: "Discovery failed for some groups, 1 failing: unable to retrieve the complete list of server APIs: metrics.k8s.io/v1beta1: stale GroupVersion discovery: metrics.k8s.io/v1beta1"}
              - {}
              - {}
              - {}
              - {}
  - name: an unavailable extension API server does not block the deletion of other objects
    key: shop
    objects:
      - *metrics
      - {kind: ConfigMap, metadata: {name: c, namespace: shop, uid: c}}
    want: [{require-current: namespaces shop}, {batch: [{delete: configmaps shop c, uid: c}]}, {patch: namespaces shop /status}]
  - name: an extension API server that is not discovered yet blocks finalization
    key: shop
    objects:
      - {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v2.wardle.example.com}, spec: {group: wardle.example.com, version: v2, groupPriorityMinimum: 100, versionPriority: 100, service: {namespace: kube-system, name: wardle}}, status: {conditions: [{type: Available, status: "True"}]}}
    want:
      - require-current: namespaces shop
      - patch: namespaces shop /status
        with:
          status:
            conditions:
              - {type: NamespaceDeletionDiscoveryFailure, status: "True", reason: DiscoveryFailed, message: "Discovery failed for some groups, 1 failing: unable to retrieve the complete list of server APIs: wardle.example.com/v2: stale GroupVersion discovery: wardle.example.com/v2"}
              - {}
              - {}
              - {}
              - {}
  - name: a discovered extension API server and a built-in group version do not block finalization
    key: shop
    objects:
      - {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.wardle.example.com}, spec: {group: wardle.example.com, version: v1, groupPriorityMinimum: 100, versionPriority: 100, service: {namespace: kube-system, name: wardle}}, status: {conditions: [{type: Available, status: "True"}]}}
      - {apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.}, spec: {version: v1, groupPriorityMinimum: 100, versionPriority: 100, service: {namespace: kube-system, name: wardle}}, status: {conditions: [{type: Available, status: "False"}]}}
    want:
      - require-current: namespaces shop
      - batch: [{delete: events shop}]
      - {}
      - {update: namespaces shop /finalize}
  - name: a namespace that only waits for another finalizer reports that its contents are gone
    key: shop
    with: {Namespace shop: {spec: {finalizers: [example.com/hold]}, status: {conditions: [{type: NamespaceContentRemaining, status: "True"}]}}}
    want:
      - patch: namespaces shop /status
        with: {status: {conditions: [{type: NamespaceContentRemaining, status: "False", reason: ContentRemoved}, {}, {}, {}, {}]}}
  - name: a namespace without finalizers is left alone
    key: shop
    with: {Namespace shop: {spec: {finalizers: []}}}
    want: []
