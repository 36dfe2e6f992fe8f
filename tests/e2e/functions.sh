# shellcheck shell=bash
# Functions for the tests that are shell scripts. They need a directory in the variable `scratch`.

kubectl() { command "$KUBECTL" --request-timeout 60s "$@"; }
curl() { command curl --silent --show-error --fail --max-time 10 "$@"; }

# Repeats a command until it succeeds: COMMAND...
eventually() {
  local deadline=$((SECONDS + 120))
  until "$@" >"${scratch:?}/attempt" 2>&1; do
    [ $SECONDS -lt $deadline ] || die "timed out: $*: $(cat "$scratch/attempt")"
    sleep 0.2
  done
}

# Succeeds if a command succeeds and its output contains a text: TEXT COMMAND...
prints() {
  local output
  if output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]]; then return; fi
  echo "expected \"$1\" from ${*:2}: $output" >&2
  return 1
}

# Succeeds if a command fails: COMMAND...
fails() { if "$@"; then echo "expected a failure: $*" >&2 && return 1; fi; }

# Creates a cluster and points kubectl to it: NAME FLAG...
create() {
  export KUBECONFIG=/var/lib/kybern/dev/$1/kubeconfig
  "$KYBERN" dev create --name "$@"
}

# Starts a pod and waits until it is ready: NAME IMAGE FLAG...
run_pod() {
  eventually kubectl run "$1" --image "${@:2}"
  kubectl wait --for condition=Ready --timeout 120s "pod/$1"
}
