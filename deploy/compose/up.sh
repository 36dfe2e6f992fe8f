#!/usr/bin/env bash
# Starts three servers and two nodes as containers, and prints where the kubeconfig is:
#   deploy/compose/up.sh [IMAGE.tar]     IMAGE.tar comes from `cargo xtask package`; by default an image is built
# Running it again starts stopped containers and replaces those whose image has changed. To remove everything:
#   docker compose -f deploy/compose/compose.yaml --project-name kybern down -v
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../env.sh"
command -v docker >/dev/null || die "docker is missing: apt-get install docker.io docker-compose"
if docker compose version >/dev/null 2>&1; then compose=(docker compose); else compose=(docker-compose); fi
command -v "${compose[0]}" >/dev/null || die "docker-compose is missing: apt-get install docker-compose"
archive=${1:-}
if [ -z "$archive" ]; then
  "$here/../setup.sh"
  archives=$KYBERN_CACHE/compose
  rm -rf "$archives"
  (cd "$here/../.." && cargo xtask package image --binary "$program_dir/kybern" --out "$archives")
  archive=$(echo "$archives"/kybern-*-image-*.tar)
fi
kubectl=$(kubectl_path)
[ -n "$kubectl" ] || die "kubectl is missing: apt-get install kubernetes-client"

say "loading the image"
KYBERN_IMAGE=$(docker load --input "$archive" | sed -n 's/^Loaded image: //p')
[ -n "$KYBERN_IMAGE" ] || die "$archive has no image"
export KYBERN_IMAGE
say "starting three servers and two nodes"
"${compose[@]}" -f "$here/compose.yaml" --project-name kybern up --no-start

# Succeeds if a container's data directory has the given file, which its server or agent creates when it joins.
has_joined() { # HOST FILE
  docker cp "kybern-$1:/var/lib/kybern/$2" - >/dev/null 2>&1
}
create_token() { # ROLE
  for _ in $(seq 300); do
    if docker exec kybern-server-1 kybern token create --role "$1" 2>/dev/null; then return; fi
    sleep 0.2
  done
  docker logs --tail 5 kybern-server-1 >&2
  die "the first server does not respond; the end of its log is shown above"
}
new=() joined=(kybern-server-1)
for host in server-2 server-3 node-1 node-2; do
  case $host in server-*) file=server/tls/keys.json ;; *) file=pki/node.pem ;; esac
  if has_joined "$host" "$file"; then joined+=("kybern-$host"); else new+=("$host"); fi
done
docker start "${joined[@]}" >/dev/null
work=$(mktemp -d "${TMPDIR:-/tmp}/kybern-compose.XXXXXX")
trap 'rm -rf "$work"' EXIT
for host in "${new[@]}"; do
  case $host in server-*) role=server ;; *) role=agent ;; esac
  token=$(create_token "$role")
  (umask 077 && echo "token: $token" >"$work/config.yaml")
  docker cp "$work/config.yaml" "kybern-$host:/etc/kybern/config.yaml" >/dev/null
  docker start "kybern-$host" >/dev/null
done

config=$KYBERN_CACHE/compose.yaml
(umask 077 && docker exec kybern-server-1 cat /etc/kybern/kybern.yaml >"$config")
# The API is published on the loopback interface. The servers' certificates include that address.
sed -i 's#^\( *server: \).*#\1https://127.0.0.1:6443#' "$config"
say "waiting for the nodes"
for attempt in $(seq 600); do
  ready=$("$kubectl" --kubeconfig "$config" get nodes --no-headers 2>/dev/null | grep -cw Ready) || true
  [ "$ready" != 2 ] || break
  [ "$attempt" -lt 600 ] || die "only $ready nodes are ready after two minutes; see docker logs kybern-node-1"
  sleep 0.2
done
cat <<M
Kybern is up. Try:
  export KUBECONFIG=$config
  kubectl get nodes
  deploy/compose/load.sh app:1           # loads an image from this machine's Docker onto the nodes
M
