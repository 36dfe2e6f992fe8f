#!/usr/bin/env bash
# Builds Kybern and brings up three servers and two nodes as virtual machines, with Vagrant.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../env.sh"
command -v vagrant >/dev/null || die "vagrant is missing: see https://developer.hashicorp.com/vagrant/install"
"$here/../setup.sh"
# Vagrant copies this directory into every machine as /vagrant. The tokens are copied back from the first server.
work=$KYBERN_CACHE/vagrant
mkdir -p "$work" && chmod 700 "$work"
rm -f "$work"/kybern_*.deb
(cd "$here/../.." && cargo xtask package deb --binary "$program_dir/kybern" --out "$work")
cp "$here"/{Vagrantfile,provision.sh} "$work"
cd "$work"
say "starting the first server"
vagrant up server-1
for file in server-token agent-token kybern.yaml; do
  vagrant ssh server-1 -c "sudo cat /vagrant/$file" 2>/dev/null >"$file"
done
chmod 600 server-token agent-token kybern.yaml
say "starting the other servers and the nodes"
vagrant rsync
vagrant up
KUBECONFIG=$work/kybern.yaml "$(kubectl_path)" wait --for=condition=Ready node --all --timeout=180s
cat <<M
Kybern is up. Try:
  export KUBECONFIG=$work/kybern.yaml
  kubectl get nodes
  (cd $work && vagrant destroy -f)       # remove everything
M
