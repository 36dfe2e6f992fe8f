#!/usr/bin/env bash
# Installs what the tests need, and runs all checks and tests: the linters for scripts, `cargo xtask verify`, then the
# end-to-end tests on a dedicated dev cluster. KYBERN_ALLOW_SKIPS=1 skips the tests whose prerequisites cannot be
# installed, and SKIP_E2E=1 skips the end-to-end tests. Everything that was skipped is listed at the end.
set -euo pipefail
export KYBERN_DEV_ISOLATED=1
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../deploy/env.sh"
cd "$here/.."
deploy/setup.sh
. tests/support/prerequisites.sh
provide_node
provide_cargo_deny
provide_package pebble pebble -help
provide KUBECTL recent_kubectl
tests/lint/run.sh
tests/packaging/install-script.sh
cargo xtask verify
if [ "${SKIP_E2E:-}" = 1 ]; then
  record_skip "all end-to-end tests and the tutorial: SKIP_E2E is set"
else
  tests/e2e/run.sh
  tests/docs/tutorial.sh
fi
report_success
