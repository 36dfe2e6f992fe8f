# Objects that make every controller write something. Objects without a namespace are created in "shop".
# The first object gets the UID "uid-1", which its volume below refers to.
- {kind: PersistentVolumeClaim, metadata: {name: disk, annotations: {pv.kubernetes.io/bind-completed: "yes"}}, spec: {volumeName: disk, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}, status: {phase: Bound}}
- {kind: Node, metadata: {name: n1, labels: {kubernetes.io/hostname: n1}, annotations: {kybern.io/local-path: /data}}, spec: {}, status: {conditions: [{type: Ready, status: "True"}], addresses: [{type: InternalIP, address: 10.0.0.1}]}}
- {kind: Namespace, metadata: {name: shop}, spec: {finalizers: [kubernetes]}}
# Workloads that have no pods yet.
- {kind: Deployment, apiVersion: apps/v1, metadata: {name: deployment}, spec: {replicas: 3, selector: {matchLabels: {app: deployment}}, template: {metadata: {labels: {app: deployment}}, spec: {containers: [{name: c, image: x}]}}}}
- {kind: ReplicaSet, apiVersion: apps/v1, metadata: {name: replicaset}, spec: {replicas: 3, selector: {matchLabels: {app: replicaset}}, template: {metadata: {labels: {app: replicaset}}, spec: {containers: [{name: c, image: x}]}}}}
- {kind: StatefulSet, apiVersion: apps/v1, metadata: {name: statefulset}, spec: {replicas: 3, selector: {matchLabels: {app: statefulset}}, template: {metadata: {labels: {app: statefulset}}, spec: {containers: [{name: c, image: x}]}}}}
- {kind: DaemonSet, apiVersion: apps/v1, metadata: {name: daemonset}, spec: {selector: {matchLabels: {app: daemonset}}, template: {metadata: {labels: {app: daemonset}}, spec: {tolerations: [{operator: Exists}], containers: [{name: c, image: x}]}}}}
- {kind: ReplicationController, metadata: {name: rc}, spec: {replicas: 3, selector: {app: rc}, template: {metadata: {labels: {app: rc}}, spec: {containers: [{name: c, image: x}]}}}}
- {kind: Job, apiVersion: batch/v1, metadata: {name: job}, spec: {parallelism: 2, completions: 2, selector: {matchLabels: {app: job}}, template: {metadata: {labels: {app: job}}, spec: {containers: [{name: c, image: x}]}}}}
# Objects for each of the other controllers.
- {kind: CronJob, apiVersion: batch/v1, metadata: {name: tick}, spec: {schedule: "* * * * *", jobTemplate: {spec: {selector: {matchLabels: {app: tick}}, template: {metadata: {labels: {app: tick}}, spec: {containers: [{name: c, image: x}]}}}}}}
- {kind: Job, apiVersion: batch/v1, metadata: {name: done}, spec: {ttlSecondsAfterFinished: 0, template: {spec: {containers: [{name: c, image: x}]}}}, status: {conditions: [{type: Complete, status: "True", lastTransitionTime: "2029-12-31T00:00:00Z"}]}}
- {kind: Service, metadata: {name: web}, spec: {type: LoadBalancer, selector: {app: web}, clusterIP: 10.43.0.9, ports: [{port: 80, protocol: TCP}]}}
- {kind: Service, metadata: {name: db}, spec: {ports: [{port: 5432}]}}
- {kind: Endpoints, metadata: {name: db}, subsets: [{addresses: [{ip: 192.0.2.7}], ports: [{port: 5432, protocol: TCP}]}]}
- {kind: IngressClass, apiVersion: networking.k8s.io/v1, metadata: {name: kybern}, spec: {controller: kybern.io/ingress}}
- {kind: Ingress, apiVersion: networking.k8s.io/v1, metadata: {name: web}, spec: {ingressClassName: kybern, defaultBackend: {service: {name: web, port: {number: 80}}}}}
- {kind: ServiceCIDR, apiVersion: networking.k8s.io/v1, metadata: {name: more}, spec: {cidrs: [10.99.0.0/24]}}
- {kind: HorizontalPodAutoscaler, apiVersion: autoscaling/v2, metadata: {name: web}, spec: {scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: statefulset}, minReplicas: 5, maxReplicas: 9}}
- {kind: PodDisruptionBudget, apiVersion: policy/v1, metadata: {name: web}, spec: {minAvailable: 1, selector: {matchLabels: {app: deployment}}}}
- {kind: ResourceQuota, metadata: {name: quota}, spec: {hard: {pods: "0"}}}
- {kind: StorageClass, apiVersion: storage.k8s.io/v1, metadata: {name: local-path}, provisioner: kybern.io/local-path, reclaimPolicy: Delete, volumeBindingMode: WaitForFirstConsumer}
- {kind: PersistentVolumeClaim, metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: n1}}, spec: {storageClassName: local-path, accessModes: [ReadWriteOnce], volumeMode: Filesystem, resources: {requests: {storage: 1Gi}}}}
- {kind: PersistentVolumeClaim, metadata: {name: old, deletionTimestamp: "2029-12-31T00:00:00Z", finalizers: [kubernetes.io/pvc-protection]}, spec: {}}
- {kind: PersistentVolume, metadata: {name: old, deletionTimestamp: "2029-12-31T00:00:00Z", finalizers: [kubernetes.io/pv-protection]}, spec: {}, status: {phase: Released}}
- {kind: VolumeAttributesClass, apiVersion: storage.k8s.io/v1, metadata: {name: old, deletionTimestamp: "2029-12-31T00:00:00Z", finalizers: [kubernetes.io/vac-protection]}, driverName: d}
- {kind: Pod, metadata: {name: lost, deletionTimestamp: "2029-12-31T00:00:00Z"}, spec: {}}
- {kind: Pod, metadata: {name: scratch}, spec: {nodeName: n1, volumes: [{name: v, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce]}}}}]}, status: {phase: Running}}
- {kind: ConfigMap, metadata: {name: orphan, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: gone, uid: gone}]}}
- {kind: Namespace, metadata: {name: old, deletionTimestamp: "2029-12-31T00:00:00Z"}, spec: {finalizers: [kubernetes]}}
- {kind: ConfigMap, metadata: {name: left, namespace: old}}
- {kind: FlowSchema, apiVersion: flowcontrol.apiserver.k8s.io/v1, metadata: {name: a}, spec: {priorityLevelConfiguration: {name: l}}}
- {kind: ClusterRole, apiVersion: rbac.authorization.k8s.io/v1, metadata: {name: view}, aggregationRule: {clusterRoleSelectors: [{matchLabels: {agg: view}}]}}
- {kind: ClusterRole, apiVersion: rbac.authorization.k8s.io/v1, metadata: {name: a, labels: {agg: view}}, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
- {kind: Secret, type: kubernetes.io/service-account-token, metadata: {name: key, annotations: {kubernetes.io/service-account.name: nobody}}}
- {kind: Secret, type: bootstrap.kubernetes.io/token, metadata: {name: bootstrap-token-old, namespace: kube-system}, data: {token-id: b2xk, token-secret: cw==, expiration: MjAyOS0wMS0wMVQwMDowMDowMFo=}}
- {kind: ConfigMap, metadata: {name: cluster-info, namespace: kube-public}, data: {kubeconfig: K, jws-kubeconfig-gone: x}}
- {kind: CertificateSigningRequest, apiVersion: certificates.k8s.io/v1, metadata: {name: new}, spec: {signerName: kubernetes.io/kube-apiserver-client-kubelet, username: "system:bootstrap:abc", groups: ["system:bootstrappers", "system:authenticated"], usages: [digital signature, client auth], request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVRweEVvbFVqK252ZXdWCjdyWTdlNHNva0VlRWFOTi80SDY0bkdtM3NkNTdmVGNBYzZac0V4d3dGVTBHQnBYeE5jelBYcGtUQkZrTE1oSmcKNnVJUU1Fd3RvQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnSTd4d2p0ekJoc0pYSS9iN0xiak9aVFd3L2luawpUMWYzK2dPbWY3bnJRTTRDSUFpRnlSaXJ2b1o0MFRVOEhNdHBWbzBYdkRydWNMRVRXbk9WdXhScWdRUDAKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==}}
- {kind: CertificateSigningRequest, apiVersion: certificates.k8s.io/v1, metadata: {name: approved}, spec: {signerName: kubernetes.io/kube-apiserver-client, usages: [client auth], request: eA==}, status: {conditions: [{type: Approved, status: "True", lastUpdateTime: "2029-12-31T23:59:59Z"}]}}
- {kind: CertificateSigningRequest, apiVersion: certificates.k8s.io/v1, metadata: {name: denied, creationTimestamp: "2029-12-01T00:00:00Z"}, spec: {signerName: kubernetes.io/kube-apiserver-client, usages: [client auth], request: eA==}, status: {conditions: [{type: Denied, status: "True", lastUpdateTime: "2029-12-01T00:00:00Z"}]}}
- {kind: PodCertificateRequest, apiVersion: certificates.k8s.io/v1, metadata: {name: old, creationTimestamp: "2029-12-01T00:00:00Z"}}
- {kind: ConfigMap, metadata: {name: kybern-certificates, namespace: kube-system}, data: {ca.crt: CA}}
# crd-naming-controller
- {apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: foos.example.com}, spec: {group: example.com, names: {plural: foos, kind: Foo}}}
# crd-finalizer
- {apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: bars.example.com, deletionTimestamp: "2029-12-31T23:59:59Z", finalizers: [customresourcecleanup.apiextensions.k8s.io]}, spec: {group: example.com, names: {plural: bars, kind: Bar}}}
# device-taint-eviction-controller
- {apiVersion: resource.k8s.io/v1, kind: DeviceTaintRule, metadata: {name: repair}, spec: {taint: {key: repair, effect: None}}}
# resource-claim-controller
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, metadata: {name: gpus}, spec: {spec: {}}}
- {kind: Pod, metadata: {name: device, uid: device}, spec: {resourceClaims: [{name: gpu, resourceClaimTemplateName: gpus}]}, status: {phase: Pending}}
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: replicas, generation: 1}, spec: {validations: [{expression: "true"}]}}
# attachdetach-controller
- {kind: PersistentVolume, metadata: {name: disk}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], csi: {driver: d, volumeHandle: h}, claimRef: {namespace: shop, name: disk, uid: uid-1}}, status: {phase: Bound}}
- {kind: Pod, metadata: {name: mounts}, spec: {nodeName: n1, volumes: [{name: v, persistentVolumeClaim: {claimName: disk}}]}, status: {phase: Pending}}
# gateway-controller
- {kind: GatewayClass, apiVersion: gateway.networking.k8s.io/v1, metadata: {name: own}, spec: {controllerName: kybern.io/gateway}}
- {kind: Gateway, apiVersion: gateway.networking.k8s.io/v1, metadata: {name: public}, spec: {gatewayClassName: own, listeners: [{name: web, protocol: HTTP, port: 8088}]}}
- {kind: HTTPRoute, apiVersion: gateway.networking.k8s.io/v1, metadata: {name: shop}, spec: {parentRefs: [{name: public}], hostnames: [route.test]}}
# expand-controller
- {kind: PersistentVolume, metadata: {name: growing}, spec: {capacity: {storage: 1Gi}, cinder: {volumeID: h}, claimRef: {namespace: shop, name: growing}}, status: {phase: Bound}}
- {kind: PersistentVolumeClaim, metadata: {name: growing, annotations: {pv.kubernetes.io/bind-completed: "yes"}}, spec: {volumeName: growing, resources: {requests: {storage: 2Gi}}}, status: {phase: Bound, capacity: {storage: 1Gi}}}
