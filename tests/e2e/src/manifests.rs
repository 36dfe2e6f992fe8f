//! Shared manifests. They use the image that `deploy/web-image.sh` creates.

/// Returns a Deployment that runs the web image.
pub fn web_deployment(name: &str, replicas: u32) -> String {
    format!(
        r#"
apiVersion: apps/v1
kind: Deployment
metadata: {{ name: {name}, labels: {{ app: {name} }} }}
spec:
  replicas: {replicas}
  selector: {{ matchLabels: {{ app: {name} }} }}
  template:
    metadata: {{ labels: {{ app: {name} }} }}
    spec:
      terminationGracePeriodSeconds: 2
      containers:
      - name: web
        image: kybern.local/web:1
        ports: [{{ containerPort: 8080, name: http }}]
        readinessProbe: {{ httpGet: {{ path: /, port: http }}, periodSeconds: 1 }}
"#
    )
}

/// Returns a pod that runs a shell command.
pub fn shell_pod(name: &str, command: &str) -> String {
    let command = serde_json::Value::from(command);
    format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{ name: {name}, labels: {{ app: {name} }} }}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: kybern.local/web:1
    command: ["/bin/sh", "-c", {command}]
"#
    )
}
