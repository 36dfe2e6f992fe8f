#!/usr/bin/env bash
# Installs, upgrades, rolls back and uninstalls a Helm chart on the cluster in KUBECONFIG, with each Helm binary listed
# in HELM, and prints one line per step:
#   HELM="helm3 helm4" tests/ecosystem/charts.sh CHART VALUES.yaml replicaCount=2
# The upgrade passes the last argument to --set. After each step, the cluster's objects are compared with the release.
# Put objects that the chart expects to exist in VALUES.before.yaml. The cluster must have the chart's images.
set -uo pipefail
[ $# = 3 ] && [ -n "${KUBECONFIG:-}" ] || { sed -n '2,6s/^# *//p' "$0" >&2; exit 2; }
chart=$1 values=$2 change=$3 name=$(basename "$1") failed=0
logs=${LOGS:-$(mktemp -d "${TMPDIR:-/tmp}/kybern-charts.XXXXXX")}/$name
mkdir -p "$logs"
cp "$KUBECONFIG" "$logs/kubeconfig"
export KUBECONFIG=$logs/kubeconfig

# Prints how the objects of a manifest differ from those in the cluster.
differences() {
  kubectl diff -f "$1" >"$1.diff" 2>&1
  case $? in
    0) ;;
    1) echo "differs from the release in $(grep -c '^diff ' "$1.diff") objects" ;;
    *) tail -n 1 "$1.diff" ;;
  esac
}

# Prints the objects of a manifest that still exist, except those that the chart keeps.
remaining() {
  local columns='K:.kind,N:.metadata.name,P:.metadata.annotations.helm\.sh/resource-policy,D:.metadata.deletionTimestamp'
  kubectl get --ignore-not-found --no-headers -o "custom-columns=$columns" -f "$1" 2>&1 |
    awk '$3 != "keep" && $4 == "<none>" { printf " %s/%s", $1, $2 } /^error|^Error/ { print }'
}

step() { # HELM STEP ARGUMENT...
  local helm=$1 step=$2 log=$logs/$(basename "$1")-$2 start=$SECONDS result=ok problems='' duration
  shift 2
  timeout 150 "$helm" "$step" "$name" "$@" --wait --timeout 90s >"$log" 2>&1 ||
    result="FAILED: $(grep -i '^error' "$log" | tail -n 1 | cut -c1-300)"
  duration=$((SECONDS - start))
  if [ "$result" = ok ] && [ "$step" = uninstall ]; then
    problems=$(remaining "$logs/manifest")
  elif [ "$result" = ok ]; then
    "$helm" get manifest "$name" >"$logs/manifest"
    problems=$(differences "$logs/manifest")
  fi
  [ -z "$problems" ] || result="FAILED afterwards: $problems"
  [ "$result" = ok ] || { failed=1; kubectl get pods,events >"$log.state" 2>&1; }
  printf '%-18s %-6s %-10s %3d s  %s\n' "$name" "$(basename "$helm")" "$step" "$duration" "$result"
}

for helm in ${HELM:-helm}; do
  namespace=$name-$(basename "$helm")
  kubectl create namespace "$namespace" >/dev/null || exit 1
  kubectl config set-context --current --namespace "$namespace" >/dev/null
  before=${values%.yaml}.before.yaml
  [ ! -f "$before" ] || kubectl apply -f "$before" >/dev/null
  step "$helm" install "$chart" -f "$values"
  step "$helm" upgrade "$chart" -f "$values" --set "$change"
  step "$helm" rollback 1
  step "$helm" uninstall
  # Helm does not delete the CRDs in a chart's crds directory, or those with the resource policy "keep".
  "$helm" show crds "$chart" | kubectl delete --ignore-not-found --timeout 60s -f - >"$logs/definitions" 2>&1
  kubectl get --ignore-not-found -o name -f "$logs/manifest" | grep '^customresourcedefinition' |
    xargs -r kubectl delete --timeout 60s >/dev/null || failed=1
  kubectl delete namespace "$namespace" --timeout 60s >/dev/null || failed=1
done
exit $failed
