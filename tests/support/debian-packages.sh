#!/usr/bin/env bash
# Unpacks packages from any Debian release into a cache directory, and prints its path. Installs nothing.
#   tests/support/debian-packages.sh SUITE PACKAGE...
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/env.sh"
. "$here/../../deploy/tools.sh"
suite=$1
shift
root=$KYBERN_CACHE/debian/$suite apt=$KYBERN_CACHE/debian/$suite.apt
missing=()
for package; do
  [ -e "$apt/unpacked/$package" ] || missing+=("$package")
done
if [ ${#missing[@]} -gt 0 ]; then
  unpack_debian_packages "$suite" "$root" "${missing[@]}"
  mkdir -p "$apt/unpacked"
  touch "${missing[@]/#/$apt/unpacked/}"
fi
echo "$root"
