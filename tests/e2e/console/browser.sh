#!/usr/bin/env bash
# Installs Playwright from npm, once, and Debian's Chromium if it is missing. Prints Playwright's directory.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../../deploy/env.sh"
out=$KYBERN_CACHE/playwright version=1.64.1

command -v node >/dev/null || die "the console test needs Node.js"
command -v chromium >/dev/null || install_packages chromium >&2
if [ "$(cat "$out/version" 2>/dev/null)" != "$version" ]; then
  mkdir -p "$out"
  # Skip Playwright's browser download, because the test uses Debian's Chromium.
  npm install --prefix "$out" --ignore-scripts --no-audit --no-fund --loglevel error "playwright-core@$version" >&2
  echo "$version" >"$out/version"
fi
echo "$out"
