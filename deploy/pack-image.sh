#!/usr/bin/env bash
# Packs a directory as a single-layer image in `docker save` format:
#   deploy/pack-image.sh DIRECTORY NAME CONFIG ARCHIVE [ARCHITECTURE]
# CONFIG is the image's configuration as JSON, such as {"Cmd":["/bin/sh"]}.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/env.sh"
root=$1 name=$2 config=$3 out=$4
work=$(mktemp -d "${TMPDIR:-/tmp}/kybern-image.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/image" "$(dirname "$out")"
tar -C "$root" --sort=name --mtime='2020-01-01 00:00Z' --owner=0 --group=0 --numeric-owner -cf "$work/layer.tar" .
layer=$(sha256sum "$work/layer.tar" | cut -d' ' -f1)
cat >"$work/config.json" <<J
{"architecture":"${5:-$(architecture)}","os":"linux","config":$config,"rootfs":{"type":"layers","diff_ids":["sha256:$layer"]},"history":[{"created_by":"$name"}]}
J
id=$(sha256sum "$work/config.json" | cut -d' ' -f1)
mv "$work/layer.tar" "$work/image/$layer.tar"
mv "$work/config.json" "$work/image/$id.json"
printf '[{"Config":"%s.json","RepoTags":["%s"],"Layers":["%s.tar"]}]' "$id" "$name" "$layer" >"$work/image/manifest.json"
tar -C "$work/image" --sort=name -cf "$out.partial" .
mv "$out.partial" "$out"
