#!/usr/bin/env bash
# Runs the tests of all crates, including those that `cargo test` ignores because they need root or another program.
#   tests/crates.sh [FILTER...]
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../deploy/env.sh"
cd "$here/.."
. tests/support/test-programs.sh
filters=("$@")

run_program() {
  local program=${2%$'\t'*} directory=${2#*$'\t'} names tests
  names=$(list_tests "$program" "$directory" "${filters[@]}") || return
  [ -n "$names" ] || return 0
  mapfile -t tests <<<"$names"
  run_tests "$directory ($(basename "${program%-*}"))" "$program" "$directory" "$(nproc)" "${tests[@]}"
}

list=$(build_test_programs --tests | grep -v $'\ttests/e2e$' | sort -t $'\t' -k 2)
# These use all cores. With fewer, the API server times out, and the store's fault tests complete too few writes.
busy='/kybern_raftstore-|/apiserver-|/suite-.*crates/apiserver$'
mapfile -t alone < <(grep -E "$busy" <<<"$list")
mapfile -t others < <(grep -vE "$busy" <<<"$list")
status=0
run_side_by_side 2 run_program "${others[@]}" || status=1
run_side_by_side 1 run_program "${alone[@]}" || status=1
[ $status = 0 ]
