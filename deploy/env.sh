# Sourced by every script in the project. Sets the build and cache directories, which are outside the checkout.
KYBERN_CACHE=${KYBERN_CACHE:-/var/cache/kybern}
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$KYBERN_CACHE/target}
export ROCKSDB_LIB_DIR=${ROCKSDB_LIB_DIR:-$KYBERN_CACHE/rocksdb}
export ROCKSDB_STATIC=1
export KYBERN_CACHE
# The Cargo profile that the scripts build and run: `dev` builds quickly, and `release` runs quickly.
profile=${KYBERN_PROFILE:-dev}
# The directory with that profile's programs.
program_dir=$CARGO_TARGET_DIR/${profile/#dev/debug}
[ -n "${HOME:-}" ] && [ -d "$HOME/.cargo/bin" ] && PATH="$HOME/.cargo/bin:$PATH"
say() { printf '\033[1m==>\033[0m %s\n' "$*"; }
die() { printf 'error: %s\n' "$*" >&2; exit 1; }
# Prints the machine's architecture, using the name that images and packages use.
architecture() {
  case $(uname -m) in x86_64) echo amd64 ;; aarch64) echo arm64 ;; *) uname -m ;; esac
}
# Installs Debian packages: PACKAGE...
install_packages() {
  command -v apt-get >/dev/null || die "install these with this machine's package manager, then run this again: $*"
  [ "$(id -u)" = 0 ] || die "root is needed to install packages; run: sudo apt-get install $*"
  say "installing $* (up to a minute)"
  # Keep the packages from starting their services, because nodes run their own containerd.
  local policy=/usr/sbin/policy-rc.d failed=
  if [ -e "$policy" ]; then policy=; else printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod +x "$policy"; fi
  { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"; } \
    >/dev/null || failed=1
  [ -z "$policy" ] || rm -f "$policy"
  [ -z "$failed" ] || die "the packages cannot be installed; see above, and run: apt-get install $*"
}
# Prints the path of this machine's kubectl, or nothing if there is none.
kubectl_path() {
  if [ -n "${KUBECTL:-}" ]; then echo "$KUBECTL"; return; fi
  local found newest
  found=$(command -v kubectl) || return 0
  # The Google Cloud SDK's kubectl is a wrapper that runs one of several versions in the same directory.
  newest=$(find "$(dirname "$(readlink -f "$found")")" -maxdepth 1 -name 'kubectl.1.*' | sort -V | tail -n 1)
  echo "${newest:-$found}"
}
# Prints the URL of the Debian mirror in this machine's apt configuration, or nothing if there is none.
debian_mirror() {
  find /etc/apt \( -name '*.list' -o -name '*.sources' \) -exec cat {} + |
    awk '/^(deb |URIs:)/ { for (i = 2; i <= NF; i++) if ($i ~ /^[a-z+]+:\/\//) {
           sub(/\/$/, "", $i)
           if (!first) first = $i
           if (!debian && $i ~ /\/debian$/) debian = $i } }
         END { print debian ? debian : first }'
}
