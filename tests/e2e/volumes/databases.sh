#!/usr/bin/env bash
# Backs up PostgreSQL and SQLite under writes, and restores and checks each backup. Then moves them, and loses their node.
#   tests/e2e/volumes/databases.sh [BACKUPS [MEGABYTES]]
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/e2e/volumes/common.sh
rounds=${1:-20}

# Runs a command, and prints the longest time without a write: COMMAND...
measure_pause() {
  local first
  first=$(count_writes db)
  "$@"
  expect_writes db
  tail -n "+$first" "$scratch/acknowledged/db" |
    awk 'NR > 1 && $3 - last > max { max = $3 - last } { last = $3 } END { printf "writes paused for %.2f s\n", max }'
}

start_cluster "${CLUSTER:-voldb}" --servers 1 "--server-arg=--backup-target=$target" \
  --server-arg=--snapshot-schedule=none --node-arg=--deleted-volume-retention=0s
create_databases "${2:-4}"
for round in $(seq "$rounds"); do
  say "backup $round of $rounds"
  note_writes saved
  measure_pause kybern volume backup -n db
  restore_namespace db --to "copy-$round"
  check_databases "copy-$round" saved
  kubectl delete namespace "copy-$round" --wait=false
done

say "check the repositories with restic"
kybern snapshot key >"$scratch/recovery.key"
for claim in data-db-0 wal-db-0; do restic db $claim check --read-data; done

say "move under writes"
node=$(other_node db data-db-0)
measure_pause kybern volume move -n db data-db-0 --to "$node"
prints "$node" kubectl get pod -n db db-0 -o wide
note_writes all
check_databases db all

say "lose the node"
note_writes saved
kybern volume backup -n db
refuses Ready kybern volume recover "$node" --yes
dev poweroff "$node"
kubectl delete node "$node"
refuses "kybern volume recover $node" kybern status
refuses ' ago ' kybern volume recover "$node" <<<no
kybern volume recover "$node" --yes
check_databases db saved
say "passed in $SECONDS s"
