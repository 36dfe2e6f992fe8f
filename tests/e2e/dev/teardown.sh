#!/usr/bin/env bash
# Checks that tests/support/delete-cluster.sh finds each kind of problem, and accepts what a test has asked for.
set -euo pipefail
cd "$(dirname "$0")/../../.."
. tests/lib.sh
name=${CLUSTER:-tear}

# Prints the process ID of a host's program or daemon: HOST ARGUMENTS
find_process() { pgrep --full "^[^ ]+ $2" | grep -xFf <(ip netns pids "kybern-$cluster-$1"); }
is_replaced() { find_process "$1" "$2" | grep -vx "$3"; } # HOST ARGUMENTS PID
is_ready() { grep "a node daemon is ready.*$1" "$cluster_dir/node-1/kybern.log"; } # DAEMON

# Kills a process, and waits for the next one: HOST ARGUMENTS
crash() {
  local pid
  # Between fork and exec, a child has the same command line.
  pid=$(find_process "$@" | sed -n 1p)
  kill -KILL "$pid"
  eventually is_replaced "$@" "$pid"
}

# Checks that a command fails, and reports exactly one error for each pattern: COMMAND PATTERN...
expect_errors() {
  local output pattern
  output=$(fails "$1" 2>&1) || die "$output"
  for pattern in "${@:2}"; do grep -q "^error: .*$pattern" <<<"$output" || die "\"$pattern\" is missing: $output"; done
  [ "$(grep -cE '^error: (cluster|a process)' <<<"$output")" = $(($# - 1)) ] || die "there are other errors: $output"
}
# With a program that deletes nothing, everything is left, and the cluster can be checked again.
pretend_to_delete() { KYBERN=true delete_cluster "$cluster"; }
leftovers=({processes,mounts,'network namespaces',cgroups}' are left')
end_script() { KYBERN=$KYBERN bash -ec ". tests/lib.sh; on_exit 'delete_cluster $cluster'"; }

# The second cluster's name is a prefix of the first one's.
create_scratch
own_cluster "${name}2"
install "$KYBERN" "$scratch/kybern"
KYBERN=$scratch/kybern dev create --servers 1 --nodes 0
# Hosts must also restart after a build or a package has replaced the program.
install "$KYBERN" "$scratch/kybern"
own_cluster "$name"
dev create --servers 1 --nodes 1
kubectl create ingress web --rule 'web.test/*=web:80'
for daemon in dns ingress; do eventually is_ready $daemon; done

say "leftovers and restarts are found"
expect_errors pretend_to_delete "${leftovers[@]}"
for process in 'node-daemon dns' 'node-daemon ingress' agent; do crash node-1 "$process"; done
crash server-1 server
processes=('node-1 dns' 'node-1 proxy' node-1 server-1)
expect_errors pretend_to_delete "${leftovers[@]}" "${processes[@]/%/ (found 1, expected 0)}"

say "announced restarts, those by kybern dev, and another cluster are accepted"
for process in "${processes[@]}"; do expect_restart "$process"; done
for verb in kill stop start; do dev $verb server-1; done
delete_cluster "$cluster"
[ ! -e "$cluster_dir" ] || die "the cluster was not deleted"
delete_cluster "$cluster"

say "panics, a second restart and a dead daemon fail a script, even after a host's data is gone"
use_cluster "${name}2"
expect_restart server-1
for _ in 1 2; do crash server-1 server; done
# No input makes the program panic, so this writes Rust's message to the processes' standard error.
daemon=$(pgrep --full "^[^ ]+ dev daemon --name $cluster\$")
for pid in "$daemon" "$(find_process server-1 server)"; do
  echo "thread 'main' panicked at src/main.rs:1:1:" >>"/proc/$pid/fd/2"
done
dev poweroff server-1
keep_log server-1
rm -r "$cluster_dir/server-1"
kill -KILL "$daemon"
eventually fails grep -q . "/proc/$daemon/cmdline"
expect_errors end_script 'panicked.*daemon.log' 'panicked.*server-1' 'server-1 (found 2, expected 1)' 'exit of daemon'
[ ! -e "$cluster_dir" ] || die "the cluster was not deleted"
say "the teardown finds every problem"
