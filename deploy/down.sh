#!/usr/bin/env bash
# Removes the cluster that up.sh created: processes, namespaces, mounts, cgroups and data.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/env.sh"
require_root "remove the cluster"
kybern=${KYBERN:-$program_dir/kybern}
[ -x "$kybern" ] || die "kybern is not built; nothing to remove"
"$kybern" dev delete --name "${KYBERN_NAME:-dev}"
