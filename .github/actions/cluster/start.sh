#!/usr/bin/env bash
# Starts the container for action.yml, which passes its inputs as environment variables.
set -euo pipefail
die() { printf 'error: %s\n' "$*" >&2; exit 1; }

if [ -z "${IMAGE:-}" ]; then
  [[ ${ACTION_REF:-} =~ ^v[0-9]+\.[0-9]+\.[0-9] ]] || die "cannot choose an image: use a release's tag, or set 'image'"
  IMAGE=ghcr.io/${ACTION_REPOSITORY,,}:${ACTION_REF#v}
fi
[[ $NAME =~ ^[a-zA-Z0-9][a-zA-Z0-9_.-]+$ ]] || die "'name' must consist of letters, digits, '_', '.' and '-'"
[[ $API_PORT =~ ^[0-9]+$ ]] || die "'api-port' must be a number"
mapfile -t arguments < <(grep . <<<"${ARGS:-}")
mapfile -t docker_arguments < <(grep . <<<"${DOCKER_ARGS:-}")
for variable in CONFIG FROM; do
  file=${!variable:-} input=${variable,,}
  [ -n "$file" ] || continue
  [ -f "$file" ] || die "'$input' is not the path of a file"
  docker_arguments+=(--volume "$(realpath -- "$file"):/input/$input:ro")
  arguments+=("--$input" "/input/$input")
done
# The cluster loads br_netfilter from there. Docker no longer loads it.
[ ! -d /lib/modules ] || docker_arguments+=(--volume /lib/modules:/lib/modules:ro)

container=$(docker create --name "$NAME" --publish "127.0.0.1:$API_PORT:$API_PORT" --env KYBERN_DEV_ISOLATED \
  --privileged "${docker_arguments[@]}" -- "$IMAGE" dev run "${arguments[@]}" --name dev --api-port "$API_PORT")
kubeconfig=$(mktemp "$RUNNER_TEMP/kubeconfig.XXXXXX")
if ! { docker start "$container" && docker exec "$container" kybern dev kubeconfig --print >"$kubeconfig"; }; then
  docker logs "$container" || true
  docker rm --force --volumes "$container" >/dev/null
  die "the cluster did not start; see the messages above"
fi
docker logs "$container"
echo "KUBECONFIG=$kubeconfig" >>"$GITHUB_ENV"
echo "kubeconfig=$kubeconfig" >>"$GITHUB_OUTPUT"
