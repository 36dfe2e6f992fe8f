# Rewrites all objects after an upgrade, so that they pass through the new webhooks.
apiVersion: batch/v1
kind: Job
metadata:
  name: rewrite
  annotations:
    helm.sh/hook: post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: 60
  template:
    spec:
      serviceAccountName: operator
      restartPolicy: OnFailure
      containers:
      - {{- include "greetings.container" (dict "root" . "mode" "rewrite") | nindent 8 }}
