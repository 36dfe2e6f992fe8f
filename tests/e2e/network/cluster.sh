# shellcheck shell=bash
# Sourced in the repository's root directory by the tests that need an isolated dev cluster of their own.
export KYBERN_DEV_ISOLATED=1 no_proxy='*'
# shellcheck source=/dev/null
. deploy/env.sh
. tests/e2e/functions.sh
KYBERN=${KYBERN:-${program_dir:?}/kybern} KUBECTL=$(kubectl_path)
scratch=$(mktemp -d)

finish() {
  local code=$?
  [ $code = 0 ] || tail -n 15 "/var/lib/kybern/dev/$cluster"/*/kybern.log || true
  "$KYBERN" dev delete --name "$cluster"
  rm -r "$scratch"
  exit $code
}

# Creates a cluster with two nodes by default, which is deleted when the test ends: NAME FLAG...
start_cluster() {
  cluster=$1
  "$KYBERN" dev delete --name "$cluster" >/dev/null
  trap finish EXIT
  create "$1" --nodes 2 "${@:2}"
  "$KYBERN" image import --name "$cluster" "$(deploy/web-image.sh)"
}

on() { nsenter "--net=/run/netns/kybern-$cluster-$1" "${@:2}"; } # HOST COMMAND...
field() { kubectl get "$1" --output "jsonpath=$2"; }             # OBJECT JSONPATH
in_pod() { kubectl exec "$1" -- sh -ec "$2"; }                   # POD COMMAND

# Creates a pod with the web image. Fields are YAML in flow style: NAME NODE [CONTAINER_FIELDS [POD_FIELDS]]
create_pod() {
  kubectl create --validate=false --filename - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {app: $1}}
spec: {nodeName: $2, containers: [{name: main, image: "kybern.local/web:1", ${3:-}}], ${4:-}}
YAML
}
