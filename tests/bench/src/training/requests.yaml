# The objects that the training's clients create, change and delete. The clients add the metadata.
apiVersion: v1
kind: Pod
spec:
  serviceAccountName: operator
  schedulerName: batch
  securityContext: {runAsNonRoot: true, fsGroup: 2000}
  initContainers: [{name: migrate, image: "kybern.local/orders:3.11", command: [sh, -c, 'migrate "$DATABASE"']}]
  containers:
    - name: orders
      image: kybern.local/orders:3.11
      env:
        - {name: TZ, value: Europe/Lisbon}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: DATABASE, valueFrom: {secretKeyRef: {name: orders, key: url}}}
      ports: [{name: grpc, containerPort: 9000}, {name: metrics, containerPort: 9100}]
      livenessProbe: {httpGet: {path: /healthz, port: metrics}}
      resources: {requests: {cpu: 250m, memory: 300Mi}, limits: {cpu: "2", memory: 1Gi}}
      volumeMounts: [{name: settings, mountPath: /etc/orders, readOnly: true}]
  volumes: [{name: settings, configMap: {name: orders}}]
---
apiVersion: v1
kind: ConfigMap
data: {level: info, settings.ini: "[server]\nport = 9000\ntitle = \"Café\"\n"}
---
apiVersion: v1
kind: Pod
spec:
  schedulerName: batch
  restartPolicy: Never
  containers: [{name: report, image: kybern.local/report, args: [monthly]}]
---
apiVersion: v1
kind: Secret
stringData: {url: "postgres://orders.example/orders"}
---
apiVersion: v1
kind: Service
spec: {selector: {name: orders}, ports: [{name: grpc, port: 9000}]}
