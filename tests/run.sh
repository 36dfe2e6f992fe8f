#!/usr/bin/env bash
# Runs all checks and tests: `cargo xtask verify`, then the end-to-end tests on a dedicated dev cluster. SKIP_E2E=1
# skips the end-to-end tests.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../deploy/env.sh"
cd "$here/.."
start_time=$(date +%s)
deploy/setup.sh
cargo xtask verify
if [ -f tests/e2e/Cargo.toml ] && [ "${SKIP_E2E:-}" != 1 ]; then
  tests/e2e/run.sh
fi
say "all green in $(( $(date +%s) - start_time )) s"
