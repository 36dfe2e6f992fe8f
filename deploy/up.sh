#!/usr/bin/env bash
# Brings up three servers and two nodes on this machine and runs a first Deployment.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/env.sh"
"$here/setup.sh"
kybern=$program_dir/kybern
name=${KYBERN_NAME:-dev}

say "creating the cluster: three servers, two nodes"
"$kybern" dev create --name "$name" --servers 3 --nodes 2
KUBECONFIG=$("$kybern" dev kubeconfig --name "$name")
export KUBECONFIG
kube() { "$(kubectl_path)" "$@"; }

say "importing a small web image"
image=$("$here/web-image.sh")
"$kybern" image import --name "$name" "$image"

say "creating a Deployment with three replicas and a Service"
kube apply -f "$here/first.yaml"
kube rollout status deployment/web --timeout=120s
kube get nodes -o wide
kube get pods -o wide
cat <<M

Kybern is up. Try:
  export KUBECONFIG=$KUBECONFIG
  kubectl get all
  kubectl scale deployment web --replicas 5
  kubectl logs deploy/web
  curl http://127.0.0.1:30080/           # the Service, at its NodePort
  $kybern dev kill server-1              # the cluster keeps working
  deploy/down.sh                         # remove everything
M
