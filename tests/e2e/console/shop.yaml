# The application that the console's tests look at. `checkout` crashes if DATABASE_HOST is not `db`.
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout, labels: {app: checkout}}
spec:
  replicas: 2
  strategy: {type: Recreate}
  selector: {matchLabels: {app: checkout}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: app
        image: kybern.local/web:1
        command: [/bin/sh, /app/start.sh]
        env:
        - {name: DATABASE_HOST, value: db}
        - {name: DATABASE_PASSWORD, valueFrom: {secretKeyRef: {name: database, key: password}}}
        ports: [{containerPort: 8080}]
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
        resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {memory: 64Mi}}
        volumeMounts: [{name: app, mountPath: /app}, {name: receipts, mountPath: /receipts}]
      volumes:
      - {name: app, configMap: {name: checkout}}
      - {name: receipts, persistentVolumeClaim: {claimName: receipts}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: checkout}
data:
  start.sh: |
    echo "connecting to $DATABASE_HOST:5432"
    if [ "$DATABASE_HOST" != db ]; then
      echo "fatal: cannot reach the database at $DATABASE_HOST:5432"
      exit 1
    fi
    web &
    for order in $(seq 150); do echo "POST /orders 201 order=$order"; done
    for order in $(seq 151 3000); do echo "POST /orders 201 order=$order"; sleep 1; done
---
apiVersion: v1
kind: Secret
metadata: {name: database}
stringData: {password: first-password}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: receipts}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: checkout}
spec: {selector: {app: checkout}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  # No controller serves this class, so the Ingress takes no ports from other tests.
  ingressClassName: none
  rules:
  - host: shop.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: checkout, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec: {gatewayClassName: none, listeners: [{name: http, protocol: HTTP, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: orders}
spec: {parentRefs: [{name: public}], hostnames: [api.example.com], rules: [{backendRefs: [{name: checkout, port: 80}]}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {app: web}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {terminationGracePeriodSeconds: 1, containers: [{name: web, image: "kybern.local/web:1"}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {terminationGracePeriodSeconds: 1, containers: [{name: db, image: "kybern.local/web:1"}]}
---
apiVersion: e2e.example.com/v1
kind: ConsoleTest
metadata: {name: leaf, annotations: {note: "<img src=x onerror=alert(1)>"}}
spec: {colour: green}
