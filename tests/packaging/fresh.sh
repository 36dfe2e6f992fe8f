#!/usr/bin/env bash
# Runs the README's two commands in minimal Debian trees that have only the last commit and this machine's registry
# settings. A local server offers this machine's Rust toolchain to rustup. Prints the time of each phase.
#   tests/packaging/fresh.sh [SUITE...]        by default bookworm and trixie
# The first tree builds from cold. Later ones reuse its output, so list the oldest release first.
# If KYBERN names a program, nothing is compiled: up.sh runs that program, and the tests' tools are only installed.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/env.sh"
cd "$here/../.."
require_root "create Debian trees"
[ $# -gt 0 ] || set -- bookworm trixie
mkdir -p "$KYBERN_CACHE"
shared=$(mktemp -d "$KYBERN_CACHE/fresh.XXXXXX")
mkdir "$shared"/{target,rocksdb,cargo-deny,registry}
exec 3< <(exec python3 tests/support/rust-mirror.py "$shared/mirror")
mirror_pid=$!
trap 'kill "$mirror_pid" || true; rm -rf --one-file-system "$shared"' EXIT
read -r url <&3 || die "cannot serve the Rust toolchain; see above"

for suite; do (
  . deploy/debian-tree.sh
  chmod 755 "$tree"
  mkdir "$tree/src"
  git archive HEAD | tar -x -C "$tree/src"
  for file in /etc/pip.conf ~/.config/pip/pip.conf ~/.npmrc ~/.cargo/config.toml; do
    [ ! -f "$file" ] || install -D -m 600 "$file" "$tree${file/#$HOME//root}"
  done
  cp /etc/ssl/certs/ca-certificates.crt "$tree/usr/local/share/ca-certificates/host.crt"
  for directory in target rocksdb cargo-deny; do bind "$shared/$directory" "/var/cache/kybern/$directory"; done
  bind "$shared/registry" /root/.cargo/registry
  [ -z "${KYBERN:-}" ] || install "$KYBERN" "$tree/opt/kybern"
  with_tree_environment RUSTUP_DIST_SERVER="$url" RUSTUP_UPDATE_ROOT="$url" ${KYBERN:+KYBERN=/opt/kybern} \
    unshare --mount --pid --kill-child "$here/fresh-inside.sh" "$tree"
  say "passed on a fresh Debian ($suite)${KYBERN:+, without the build and the tests}"
); done
