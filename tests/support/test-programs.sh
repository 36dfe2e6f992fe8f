# shellcheck shell=bash
# Sourced in the repository's root directory, after deploy/env.sh. Builds the Rust test programs and runs them side by
# side, which `cargo test` cannot do.

# Cargo would take this from .cargo/config.toml.
RUST_MIN_STACK=$(sed -n 's/^RUST_MIN_STACK = "\(.*\)"/\1/p' .cargo/config.toml)
export RUST_MIN_STACK

# Builds all programs and the selected tests, and prints `PROGRAM DIRECTORY` for each test program: CARGO-ARGUMENT...
# A smaller selection than the workspace would change the dependencies' features, and compile them again.
build_test_programs() {
  cargo build --profile "${profile:?}" --locked --workspace --bins "$@" --message-format json-render-diagnostics |
    python3 -c '
import json, os, sys
for message in map(json.loads, sys.stdin):
    if message.get("executable") and message["profile"]["test"]:
        print(message["executable"], os.path.relpath(os.path.dirname(message["manifest_path"])), sep="\t")'
}

# Prints the tests of a program that the scripts run: PROGRAM DIRECTORY [FILTER...]
# An ignored test is among them if its reason starts with "needs".
list_tests() {
  local all ignored on_demand
  all=$("$1" --list "${@:3}" | sed -n 's/: test$//p') || return
  ignored=$("$1" --list --ignored | sed -n 's/: test$//p') || return
  on_demand=$(find "$2" -name '*.rs' -exec cat {} + |
    sed -n '/^ *#\[ignore = "needs /d; /^ *#\[ignore/,/fn / s/.*fn \([a-z0-9_]*\).*/\1/p' | paste -sd '|')
  grep -vxFf <(grep -E "(^|::)($on_demand)\$" <<<"$ignored") <<<"$all" || true
}

# Runs tests, and prints their output in one piece: TITLE PROGRAM DIRECTORY THREADS TEST...
run_tests() {
  local log status=0 start=$SECONDS
  # Not a pipe, which a process that a test leaves behind would keep open.
  log=$(mktemp)
  (cd "$3" && timeout 20m "$2" --quiet --include-ignored --test-threads "$4" --exact "${@:5}") \
    </dev/null >"$log" 2>&1 || status=$?
  printf '%s\n' "$(say "$1: $((SECONDS - start)) s" && grep -v '^$' "$log")"
  rm "$log"
  return $status
}

# Calls `FUNCTION WORKER JOB` for each job, in order, on the first free worker: WORKERS FUNCTION JOB...
# Workers are numbered from 1. Fails unless every job has succeeded.
run_side_by_side() {
  local workers=$1 function=$2 jobs=("${@:3}") claims worker index pids=() failed=()
  claims=$(mktemp -d)
  for worker in $(seq "$workers"); do
    for index in "${!jobs[@]}"; do
      # Background jobs ignore Ctrl-C.
      kill -0 $$ 2>/dev/null || break
      mkdir "$claims/$index" 2>/dev/null || continue
      if "$function" "$worker" "${jobs[index]}"; then touch "$claims/$index/passed"; fi
    done &
    pids+=($!)
  done
  wait "${pids[@]}" || true
  for index in "${!jobs[@]}"; do [ -e "$claims/$index/passed" ] || failed+=("${jobs[index]}"); done
  rm -r "$claims"
  [ ${#failed[@]} = 0 ] || { printf 'failed: %s\n' "${failed[@]}" >&2 && return 1; }
}
