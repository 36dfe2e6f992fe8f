#!/usr/bin/env bash
# Unpacks packages from any Debian release into a cache directory, and prints its path. Installs nothing.
#   tests/support/debian-packages.sh SUITE PACKAGE...
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/env.sh"
suite=$1
shift
root=$KYBERN_CACHE/debian/$suite apt=$KYBERN_CACHE/debian/$suite.apt
missing=()
for package; do
  [ -e "$apt/unpacked/$package" ] || missing+=("$package/$suite")
done
if [ ${#missing[@]} -gt 0 ]; then
  mkdir -p "$root" "$apt"/{archives,lists}/partial "$apt"/{downloads,unpacked}
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $(debian_mirror) $suite main" >"$apt/sources.list"
  options=(-o "Dir::Etc::sourcelist=$apt/sources.list" -o Dir::Etc::sourceparts=/dev/null -o "Dir::State::lists=$apt/lists"
    -o "Dir::Cache=$apt" -o Acquire::Languages=none -o APT::Sandbox::User=root)
  {
    apt-get "${options[@]}" update && cd "$apt/downloads" && apt-get "${options[@]}" download "${missing[@]}"
  } >"$apt/log" 2>&1 || { tail -n 3 "$apt/log" >&2; die "cannot download ${missing[*]} from Debian"; }
  for file in "$apt"/downloads/*.deb; do
    dpkg -x "$file" "$root"
    touch "$apt/unpacked/$(dpkg-deb --field "$file" Package)"
    rm "$file"
  done
fi
echo "$root"
