#!/usr/bin/env bash
# Installs the Debian package on one virtual machine and adds it to the cluster: ROLE ADDRESS FIRST-SERVER.
# The first server writes tokens and the kubeconfig to /vagrant, and up.sh copies them to the other machines.
set -euo pipefail
role=$1 address=$2 first=$3
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends /vagrant/kybern_*.deb >/dev/null
{
  echo "node-ip: $address"
  if [ "$address" != "$first" ]; then
    echo "server: https://$first:6443"
    echo "token: $(cat "/vagrant/$role-token")"
  fi
} >/etc/kybern/config.yaml
kybern check "$role"
systemctl enable --now "kybern-$role"
[ "$address" = "$first" ] || exit 0
for _ in $(seq 300); do
  if kybern token create --role agent >/vagrant/agent-token 2>/dev/null; then break; fi
  sleep 0.2
done
kybern token create --role server >/vagrant/server-token
cp /etc/kybern/kybern.yaml /vagrant/kybern.yaml
