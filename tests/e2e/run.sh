#!/usr/bin/env bash
# Runs the end-to-end tests on a dedicated dev cluster, which is removed afterwards.
# With KUBECONFIG set, runs them against that cluster instead.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/env.sh"
cd "$here/../.."
kybern=$program_dir/kybern
KUBECTL=$(kubectl_path)
export KUBECTL
# Debian 12's own client, 1.20, for tests/old_client.rs; these tests are skipped if it is unavailable.
old=$KYBERN_CACHE/kubectl-debian
if [ -z "${KUBECTL_OLD:-}" ] && [ ! -x "$old/usr/bin/kubectl" ]; then
  mkdir -p "$old"
  (cd "$old" && apt-get download kubernetes-client >/dev/null 2>&1 && dpkg -x kubernetes-client_*.deb . && rm -f ./*.deb) ||
    say "Debian's kubectl is unavailable; skipping its tests"
fi
export KUBECTL_OLD=${KUBECTL_OLD:-$old/usr/bin/kubectl}
# Debian's registry, for tests/registry.rs, which is skipped if it is unavailable.
registry=$KYBERN_CACHE/docker-registry
if [ -z "${DOCKER_REGISTRY:-}" ] && [ ! -x "$registry/usr/bin/docker-registry" ]; then
  mkdir -p "$registry"
  (cd "$registry" && apt-get download docker-registry >/dev/null 2>&1 && dpkg -x docker-registry_*.deb . && rm -f ./*.deb) ||
    say "Debian's docker-registry is unavailable; skipping its test"
fi
if [ -x "$registry/usr/bin/docker-registry" ]; then
  export DOCKER_REGISTRY=${DOCKER_REGISTRY:-$registry/usr/bin/docker-registry}
fi
# Debian's etcd, for tests/etcd_migration.rs and tests/etcdctl.rs, which are skipped if it is unavailable.
etcd=$KYBERN_CACHE/etcd
if [ -z "${ETCD_PROGRAMS:-}" ] && [ ! -x "$etcd/usr/bin/etcdctl" ]; then
  mkdir -p "$etcd"
  (cd "$etcd" && apt-get download etcd-server etcd-client >/dev/null 2>&1 &&
    for package in etcd-*.deb; do dpkg -x "$package" .; done && rm -f ./*.deb) ||
    say "Debian's etcd is unavailable; skipping its tests"
fi
if [ -x "$etcd/usr/bin/etcdctl" ]; then export ETCD_PROGRAMS=${ETCD_PROGRAMS:-$etcd/usr/bin}; fi
# moto, a stand-in for S3, for tests/backup.rs, whose test is skipped if it is unavailable.
moto=$KYBERN_CACHE/moto
if [ -z "${MOTO_SERVER:-}" ] && [ ! -x "$moto/bin/moto_server" ]; then
  { python3 -m venv "$moto" && "$moto/bin/pip" install --quiet --retries 1 --timeout 15 'moto[server]==5.*'; } \
    >/dev/null 2>&1 || say "moto is unavailable; skipping the S3 snapshot test"
fi
if [ -x "$moto/bin/moto_server" ]; then export MOTO_SERVER=${MOTO_SERVER:-$moto/bin/moto_server}; fi
# The Python client and a client that uses the kube crate, for tests/clients.rs and tests/rolling.rs, which are skipped
# if these are unavailable.
python=$KYBERN_CACHE/python-client requirements=tests/clients/python/requirements.txt
if ! cmp -s "$requirements" "$python/requirements.txt"; then
  { python3 -m venv "$python" &&
    "$python/bin/pip" install --quiet --retries 1 --timeout 15 --requirement "$requirements" &&
    cp "$requirements" "$python/"; } >/dev/null 2>&1 || say "the Python client is unavailable; skipping its tests"
fi
if cmp -s "$requirements" "$python/requirements.txt"; then export KYBERN_PYTHON=${KYBERN_PYTHON:-$python/bin/python}; fi
kube=$CARGO_TARGET_DIR/clients operators=
if cargo build --quiet --locked --manifest-path tests/clients/kube/Cargo.toml --target-dir "$kube"; then
  export KYBERN_KUBE_CLIENT=${KYBERN_KUBE_CLIENT:-$kube/debug/kube-client-test}
  # The image for tests/operators.rs, tests/helm.rs and tests/metrics_api.rs.
  operators=$(tests/clients/image.sh "$kube/debug/operator") ||
    say "cannot build the operator image; skipping its tests"
else
  say "cannot build the kube crate clients; skipping their tests"
fi
# Helm 3 and 4, for tests/helm.rs.
if helm=$(tests/clients/helm.sh); then
  export HELM3=${HELM3:-$helm/helm3} HELM4=${HELM4:-$helm/helm4}
else
  say "Helm is unavailable; skipping its tests"
fi
# Playwright and Chromium, for tests/console.rs. The screenshots are only for manual inspection.
if playwright=$(tests/e2e/console/browser.sh); then
  CHROMIUM=${CHROMIUM:-$(command -v chromium)}
  export CHROMIUM KYBERN_PLAYWRIGHT=${KYBERN_PLAYWRIGHT:-$playwright}
  export KYBERN_SCREENSHOTS=${KYBERN_SCREENSHOTS:-$KYBERN_CACHE/screenshots}
else
  say "Playwright or Chromium is unavailable; skipping the console test"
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
cargo test --profile "$profile" --locked --package kybern-e2e -- --test-threads 4 "$@"
