# PostgreSQL's log has its own volume, so a restore works only if both volumes are from the same moment.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999}
      containers:
      - name: db
        image: kybern.local/patroni:1
        command: [python3, /script/databases.py, run]
        env: [{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: wal, mountPath: /wal}
        - {name: script, mountPath: /script}
        - {name: acknowledged, mountPath: /acknowledged}
      volumes:
      - {name: script, configMap: {name: script}}
      - {name: acknowledged, hostPath: {path: SCRATCH/acknowledged}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
  - metadata: {name: wal}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
