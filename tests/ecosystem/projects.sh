#!/usr/bin/env bash
# Installs third-party projects the way their users would, on the cluster in KUBECONFIG, and removes them again:
#   tests/ecosystem/projects.sh PROJECT...
# A project is a file with its published manifests, or a directory with `manifests` and `samples`. Its name becomes the
# default namespace of its objects. See projects/README.md. The cluster must have the image KYBERN_OPERATORS.
set -euo pipefail
[ $# -gt 0 ] && [ -n "${KUBECONFIG:-}" ] || { sed -n '2,5s/^# *//p' "$0" >&2; exit 2; }
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../deploy/env.sh"
KUBECTL=$(kubectl_path)
export KUBECTL PYTHONDONTWRITEBYTECODE=1
exec "${KYBERN_PYTHON:-python3}" "$here/projects/install.py" "$@"
