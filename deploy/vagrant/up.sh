#!/usr/bin/env bash
# Builds Kybern and brings up three servers and two nodes as virtual machines, with Vagrant.
# If KYBERN names a program, the machines run that one.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../env.sh"
command -v vagrant >/dev/null || die "vagrant is missing: see https://developer.hashicorp.com/vagrant/install"
"$here/../setup.sh" ${KYBERN:+--no-build}
. "$here/../tools.sh"
kubectl=$(recent_kubectl)
kybern=$(realpath -e "${KYBERN:-$program_dir/kybern}")
if [[ $(objdump -p "$kybern") =~ GLIBC_2\.(3[7-9]|[4-9][0-9]) ]]; then
  die "$kybern needs a newer glibc than the machines' Debian 12 has; set KYBERN to the binary of a release"
fi
# Vagrant copies this directory into every machine as /vagrant. The tokens are copied back from the first server.
work=$KYBERN_CACHE/vagrant
mkdir -p "$work" && chmod 700 "$work"
rm -f "$work"/kybern_*.deb
(cd "$here/../.." && cargo xtask package deb --binary "$kybern" --out "$work")
cp "$here"/{Vagrantfile,provision.sh} "$work"
cd "$work"
say "starting the first server"
vagrant up server-1
for file in server-token agent-token kybern.yaml; do
  vagrant ssh server-1 --no-tty -c "sudo cat /vagrant/$file" >"$file"
done
chmod 600 server-token agent-token kybern.yaml
say "starting the other servers and the nodes"
vagrant up
for state in create condition=Ready; do
  for node in node-1 node-2; do
    "$kubectl" --kubeconfig kybern.yaml wait --for "$state" "node/$node" --timeout 180s >/dev/null
  done
done
cat <<M
Kybern is up. Try:
  export KUBECONFIG=$work/kybern.yaml
  $kubectl get nodes
  (cd $work && vagrant destroy -f)       # remove everything
M
