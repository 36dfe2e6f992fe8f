#!/usr/bin/env bash
# Tests a Debian package in QEMU guests. `cargo xtask vm` builds the package and runs this script.
#   tests/release/vm/run.sh [--keep] PACKAGE [SCENARIO...]
# --keep leaves the guests paused, and the next run with the same package continues with them.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../../deploy/env.sh"
keep=
if [ "${1:-}" = --keep ]; then keep=1 && shift; fi
VM_ARCH=$(dpkg-deb --field "${1:-}" Architecture 2>/dev/null) || true
case $VM_ARCH in
  amd64) emulator=(qemu-system-x86 qemu-system-x86_64) ;;
  arm64) emulator=(qemu-system-arm qemu-system-aarch64) ;;
  *) die "cannot test \"${1:-}\": it is not a Debian package for amd64 or arm64; build one with: cargo xtask package deb" ;;
esac
export VM_ARCH
package=$(realpath "$1")
shift

# No scenario depends on another. Those that change a guest for good, or need the second one, come last.
scenarios=(units deployment agent-restart cgroupfs reservations apparmor crun swap nfs volumes containerd-2
  node-settings daemons journal reboot power-cut clock systemd-driver upgrade wireguard laptop purge)
# The image for another architecture lacks the packages that the others need.
[ "$VM_ARCH" = "$(architecture)" ] || scenarios=(deployment)
for name; do
  [[ $name != *' '* && " ${scenarios[*]} " == *" $name "* ]] ||
    die "cannot run \"$name\": there is no such scenario for $VM_ARCH; choose from: ${scenarios[*]}"
done
[ $# -gt 0 ] || set -- "${scenarios[@]}"
[ "$(id -u)" = 0 ] || die "root is needed to build the guests' disk"

install_tools() {
  . "$here/../../support/prerequisites.sh"
  local program
  provide_package "${emulator[0]}" command -v "${emulator[1]}"
  for program in qemu-utils:qemu-img openssh-client:ssh e2fsprogs:mkfs.ext4 xz-utils:xz mmdebstrap kmod cpio jq; do
    provide_package "${program%:*}" command -v "${program#*:}"
  done
  provide KUBECTL recent_kubectl
}

cd "$here/../../.."
install_tools
. "$here/cluster.sh"
mkdir -p "$state"
exec 9>"$state.lock"
flock --nonblock 9 || die "another run uses the $VM_ARCH guests; wait until it ends"

finish() {
  local guest
  for guest in 1 2; do
    if [ -n "$keep" ]; then
      signal_guest $guest STOP
    else
      cut_power $guest
      rm -f "$state/$guest/disk.qcow2"
    fi
  done
  [ -z "$keep" ] || say "the guests are paused; a run without --keep removes them"
}

print_diagnostics() {
  local guest time_limit=30
  (kubectl get nodes,pods,events --output wide) || true
  for guest in 1 2; do
    if is_running $guest; then on $guest 'journalctl --unit "kybern-*" --lines 200' || true; fi
  done
}

# Runs a script with its output in a log, and prints the result: NAME BASH_ARGUMENT...
run_step() {
  local log=$state/$1.log start=$SECONDS
  # A kept guest must not inherit the lock.
  if bash "${@:2}" >"$log" 2>&1 </dev/null 9>&-; then
    printf 'pass  %-15s %4d s\n' "$1" $((SECONDS - start))
  else
    printf 'FAIL  %-15s %4d s  %s\n' "$1" $((SECONDS - start)) "$log"
    tail -n 10 "$log" | sed 's/^/      /'
    print_diagnostics >>"$log" 2>&1 </dev/null
    return 1
  fi
}

"$here/image.sh" "$VM_ARCH" >/dev/null
trap finish EXIT
if is_running 1 && [ "$state/installed" -nt "$image/recipe" ] && cmp -s "$package" "$state/kybern.deb"; then
  say "continuing with the kept guests"
  for guest in 1 2; do signal_guest $guest CONT; done
  eventually wait_until_ready nodes --all
else
  say "booting Debian 13 for $VM_ARCH $(has_kvm && echo with KVM || echo under emulation); logs: $state"
  for guest in 1 2; do cut_power $guest; done
  cp "$package" "$state.deb"
  rm -r "$state"
  mkdir -m 700 "$state"
  mv "$state.deb" "$state/kybern.deb"
  run_step install -c '. tests/release/vm/cluster.sh; set_up_first_guest'
  touch "$state/installed"
fi

failed=()
for name; do
  delete_workloads >/dev/null
  run_step "$name" "$here/scenarios/$name.sh" || failed+=("$name")
done
run_step panics -c '. tests/release/vm/cluster.sh; check_journal 1; check_journal 2' || failed+=(panics)
[ ${#failed[@]} = 0 ] || die "these scenarios failed: ${failed[*]}"
say "all scenarios passed in $SECONDS s"
