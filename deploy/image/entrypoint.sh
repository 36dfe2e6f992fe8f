#!/bin/sh
# Entry point of the image: runs kybern with the container's arguments, after preparing the container for an agent
# or for a whole cluster (`dev run`).
#
# Docker mounts cgroups and kernel settings read-only in containers without full privileges. An agent must write to
# them, so this script makes them writable. The option `systempaths=unconfined` would do part of that, but
# docker-compose 1 does not support it.
set -eu

mount_points() { awk -v path="$1" '$5 ~ path { print $5 }' /proc/self/mountinfo; }

enable_controllers() {
  processes=$(cat /sys/fs/cgroup/cgroup.procs)
  for process in $processes; do
    # This fails for the `cat` process, which has already exited.
    echo "$process" >/sys/fs/cgroup/init/cgroup.procs 2>/dev/null || true
  done
  sed 's/[^ ][^ ]*/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
}

prepare() {
  # Pods can share mounts with the node only if the node's own mounts are shared.
  if ! mount --make-rshared / 2>/dev/null; then
    echo "error: an agent needs a container with more privileges: --privileged, or --cap-add SYS_ADMIN --cap-add NET_ADMIN" \
      "--cap-add SYS_PTRACE --security-opt seccomp=unconfined --security-opt apparmor=unconfined" >&2
    exit 1
  fi
  for path in $(mount_points '^/proc/') $(mount_points '^/sys/(devices|firmware)/?'); do
    umount "$path"
  done
  for path in $(mount_points '^/sys/fs/cgroup'); do
    mount -o remount,bind,rw "$path"
  done
  # With cgroups v2, only a cgroup without processes can limit its children. This container sees its own cgroup as the
  # root, so move its processes to a child cgroup.
  if [ -e /sys/fs/cgroup/cgroup.controllers ] && grep -qx '0::/' /proc/self/cgroup; then
    mkdir -p /sys/fs/cgroup/init
    # Until the root has controllers, each `docker exec` starts there, which keeps them from being enabled.
    for _ in 1 2 3 4 5; do
      if enable_controllers; then break; fi
    done
  fi
}

if [ "${1:-}" = agent ]; then prepare; fi
if [ "${1:-} ${2:-}" = "dev run" ]; then
  prepare
  # A container that is restarted must not find the sockets and pid files of its last run.
  for path in /run/containerd /run/kybern /run/netns; do
    mkdir -p $path
    mount -t tmpfs -o mode=755 tmpfs $path
  done
  # A kubeconfig in a directory that is mounted at /root/.kube is written as that directory's owner.
  chmod a+x /root
  # Published ports arrive at the container's own address.
  export KYBERN_DEV_LISTEN_ADDRESS="${KYBERN_DEV_LISTEN_ADDRESS:-0.0.0.0}"
fi
exec kybern "$@"
