#!/usr/bin/env bash
# Follows "Try it on this machine" in the README. Creates and removes the dev cluster "dev", which must not exist.
set -euo pipefail
export KYBERN_DEV_ISOLATED=1
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/env.sh"
cd "$here/../.."
unset KYBERN_NAME
cluster=/var/lib/kybern/dev/dev page=http://10.89.0.21:30080/
for text in deploy/up.sh deploy/down.sh "export KUBECONFIG=$cluster/kubeconfig" "curl $page"; do
  grep -qF "$text" README.md || die "the README no longer contains: $text"
done
[ ! -e $cluster ] || die "the dev cluster exists; remove it with deploy/down.sh"
trap deploy/down.sh EXIT
deploy/up.sh
export KUBECONFIG=$cluster/kubeconfig
[ "$("$(kubectl_path)" get nodes | grep -cw Ready)" = 2 ] || die "the cluster does not have two ready nodes"
response=$(curl --silent --show-error --noproxy '*' --max-time 5 --retry 10 --retry-connrefused $page)
[[ $response == *web-* ]] || die "the Service did not respond with a pod name: $response"
trap - EXIT
deploy/down.sh
[ ! -e $cluster ] || die "$cluster was left behind"
say "the quick start works"
