#!/usr/bin/env bash
# Installs the packages needed to build and run Kybern on Debian 12 (as root), and builds the binary. For Rust and a
# newer kubectl, which Debian does not provide, it prints the installation commands.
# Reports each step and how long it takes. Running it again takes only seconds.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/env.sh"
cd "$here/.."

missing_packages() { # PACKAGE=PROGRAM-OR-FILE...: prints the packages whose program or file is missing
  local absent=() pair
  for pair in "$@"; do
    local file=${pair#*=}
    case $file in
      /*) compgen -G "$file" >/dev/null || absent+=("${pair%%=*}") ;;
      *) command -v "$file" >/dev/null || absent+=("${pair%%=*}") ;;
    esac
  done
  echo "${absent[@]:-}"
}

is_at_least() { # VERSION MINIMUM
  [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" = "$2" ]
}

[ "$(id -u)" = 0 ] || die "root is needed to install packages and to create network namespaces; run with sudo"
missing=$(missing_packages ca-certificates=/etc/ssl/certs/ca-certificates.crt curl=curl git=git python3=python3 \
  g++=g++ make=make \
  "libclang-dev=/usr/lib/llvm-*/lib/libclang.so" nftables=nft iptables=iptables iproute2=ip busybox-static=/bin/busybox \
  containerd=containerd runc=runc openssl=openssl)
[ -n "$(kubectl_path)" ] || missing="$missing kubernetes-client"
# shellcheck disable=SC2086
[ -z "$missing" ] || install_packages $missing

kubectl_version=$("$(kubectl_path)" version --client 2>/dev/null |
  sed -n 's/.*v\(1\.[0-9]*\)\..*/\1/p' | head -n 1) || true
if ! is_at_least "${kubectl_version:-0}" 1.33; then
  say "kubectl ${kubectl_version:-} is too old for some commands and for the end-to-end tests;" \
    "to install a newer one, run:"
  echo "  curl -fLo /usr/local/bin/kubectl https://dl.k8s.io/release/v1.37.0/bin/linux/$(architecture)/kubectl" \
    "&& chmod +x /usr/local/bin/kubectl"
fi

rust_version=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
# Debian 13 and later package rustup.
if ! command -v cargo >/dev/null && apt-cache show rustup >/dev/null 2>&1; then install_packages rustup; fi
cargo_version=
# With rustup, the first call to cargo installs the toolchain.
if command -v cargo >/dev/null; then cargo_version=$(cargo --version | cut -d ' ' -f 2) || true; fi
if ! is_at_least "${cargo_version:-0}" "$rust_version"; then
  die "Rust $rust_version is missing; to install it, run this, and then $0 again:
  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain $rust_version"
fi

mkdir -p "$KYBERN_CACHE"
free=$(df -Pm "$KYBERN_CACHE" | awk 'NR == 2 { print $4 }')
[ "$free" -ge 6000 ] || die "$KYBERN_CACHE has $free MB free, but the build needs 6000; set KYBERN_CACHE elsewhere"
[ -d "$program_dir/deps" ] || say "the first build takes 15 to 25 minutes on two cores"
deploy/build-rocksdb.sh
say "building kybern"
cargo build --profile "$profile" --locked --package kybern "$@"
