#!/usr/bin/env bash
# Runs the end-to-end tests on a dedicated dev cluster, which is removed afterwards.
# With KUBECONFIG set, runs them against that cluster instead. Set KYBERN_ALLOW_SKIPS=1 too, because some tests need a
# dev cluster.
set -euo pipefail
export KYBERN_DEV_ISOLATED=1
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/env.sh"
cd "$here/../.."
kybern=$program_dir/kybern
. tests/support/prerequisites.sh
. tests/e2e/tools.sh
kube=$CARGO_TARGET_DIR/clients operators=
if cargo build --quiet --locked --manifest-path tests/clients/kube/Cargo.toml --target-dir "$kube"; then
  export KYBERN_KUBE_CLIENT=${KYBERN_KUBE_CLIENT:-$kube/debug/kube-client-test}
  # The image for tests/operators.rs, tests/helm.rs and tests/metrics_api.rs.
  operators=$(tests/clients/image.sh "$kube/debug/operator") || report_missing "the operator image"
else
  report_missing "the kube crate clients"
fi
if [ -z "${KUBECONFIG:-}" ]; then
  name=e2e
  # The images for tests/csi_node.rs, tests/csi_provisioning.rs and tests/devices.rs. Build the drivers together
  # with kybern so that they share its dependencies. Built alone, they would recompile some with fewer features.
  cargo build --quiet --profile "$profile" --locked --package kybern --package kybern-csi-example \
    --package kybern-csi-sidecars --package kybern-example-drivers
  csi=$(crates/csi-example/image.sh "$program_dir"/kybern-csi-{example,sidecars})
  devices=$(tests/devices/image.sh "$program_dir")
  "$kybern" dev delete --name $name >/dev/null
  finish() {
    code=$?
    [ $code = 0 ] || tail -n 30 /var/lib/kybern/dev/$name/*/kybern.log || true
    "$kybern" dev delete --name $name
    exit $code
  }
  trap finish EXIT
  "$kybern" dev create --name $name --servers 3 --nodes 2 --dual-stack
  KUBECONFIG=$("$kybern" dev kubeconfig --name $name)
  export KUBECONFIG KYBERN=$kybern KYBERN_NAME=$name
  "$kybern" image import --name $name "$(deploy/web-image.sh)"
  "$kybern" image import --name $name "$devices"
  "$kybern" image import --name $name "$csi"
  export KYBERN_DEVICES=kybern.local/devices:1 KYBERN_CSI_DRIVER=kybern.local/csi-example:1
  if [ -n "$operators" ]; then
    "$kybern" image import --name $name "$operators"
    export KYBERN_OPERATORS=kybern.local/operators:1
  fi
fi
say "end-to-end tests with $("$KUBECTL" version --client 2>/dev/null | head -n 1)"
cargo test --profile "$profile" --locked --package kybern-e2e --no-fail-fast -- --test-threads 4 "$@"
report_success
