#!/usr/bin/env bash
# Writes SHA256SUMS for the packages of all architectures in a directory, and signs it as SHA256SUMS.sig.
#   deploy/sign-release.sh DIRECTORY PRIVATE-KEY
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/env.sh"
[ $# = 2 ] || die "usage: $0 DIRECTORY PRIVATE-KEY"
key=$(realpath "$2")
[[ $(openssl pkey -in "$key" -text_pub -noout 2>/dev/null) == *prime256v1* ]] ||
  die "$2 is not a private ECDSA P-256 key; see Release in CONTRIBUTING.md"
cd "$1"
shopt -s nullglob
archives=(kybern-*-linux-*.tar.gz)
[ ${#archives[@]} -gt 0 ] || die "$1 has no archive; create one with cargo xtask package"
# `kybern upgrade` takes a bare program, so the programs need checksums of their own.
for archive in "${archives[@]}"; do
  tar -xzOf "$archive" "${archive%-linux-*}/kybern" >"${archive%.tar.gz}"
  chmod 755 "${archive%.tar.gz}"
done
sha256sum install.sh kybern[-_]* >SHA256SUMS
openssl dgst -sha256 -sign "$key" -out SHA256SUMS.sig SHA256SUMS
say "signed the $(wc -l <SHA256SUMS) files in $1/SHA256SUMS"
