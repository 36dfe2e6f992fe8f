#!/usr/bin/env bash
# The steps of a release. The release workflow runs them, and tests/release/packaging/rehearsal.sh runs all but the last.
#   deploy/release.sh build DIRECTORY [ARCH]    builds the portable packages; for this machine's ARCH, it also trains
#                                               the binary (profile-guided optimisation) and builds the image
#   deploy/release.sh sign DIRECTORY TAG        checks the versions, and signs with the private key in RELEASE_KEY
#   deploy/release.sh publish DIRECTORY TAG     needs GH_TOKEN, GITHUB_ACTOR and GITHUB_REPOSITORY
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/env.sh"
. "$here/tools.sh"
case ${1:-}/$# in
  build/[23] | sign/3 | publish/3) directory=$(realpath -m "$2") ;;
  *) die "usage: $0 build DIRECTORY [ARCH] | sign DIRECTORY TAG | publish DIRECTORY TAG" ;;
esac
cd "$here/.."

# A Rust that rustup has not installed needs a matching llvm-profdata on the PATH.
provide_llvm_profdata() {
  local version
  version=$(rustc --version --verbose | grep -Po '^LLVM version: \K\d+')
  [[ $(llvm-profdata --version 2>/dev/null) == *"LLVM version $version."* ]] ||
    rustup component add llvm-tools || die_downloading "llvm-profdata $version"
}

build() { # [ARCH]
  local target=${1:-$(architecture)} arguments=(deb archive)
  deploy/setup.sh --no-build
  if [ "$target" = "$(architecture)" ]; then
    provide_llvm_profdata
    arguments+=(image --pgo)
  else
    [ "$target" = arm64 ] || die "cannot build for $target on $(architecture)"
    say "this machine cannot train a binary for $target, so it is built without a profile"
    install_missing_packages qemu-user=qemu-aarch64 libstdc++6-arm64-cross=/usr/aarch64-linux-gnu/lib/libstdc++.so.6
    [ -d "$(rustc --print target-libdir --target aarch64-unknown-linux-gnu)" ] ||
      rustup target add aarch64-unknown-linux-gnu || die_downloading "Rust's standard library for arm64"
  fi
  cargo fetch --locked || die_downloading "the crates in Cargo.lock"
  cargo xtask package "${arguments[@]}" --arch "$target" --out "$directory"
  # Signing writes one list for all architectures.
  rm "$directory/SHA256SUMS"
}

release_notes() { # VERSION
  awk -v version="$1" '/^## / { is_shown = $2 == version; next } is_shown' CHANGELOG.md
}

sign() { # TAG
  local version=${1#v} file
  for file in "kybern_${version}"_{amd64,arm64}.deb "kybern-$version"-linux-{amd64,arm64}.tar.gz; do
    [ -f "$directory/$file" ] || die "$directory lacks $file; the tag must have the version in Cargo.toml"
  done
  [ -n "$(release_notes "$version")" ] || die "CHANGELOG.md has no section $version"
  [ -n "${RELEASE_KEY:-}" ] || die "RELEASE_KEY is not set; see Release in CONTRIBUTING.md"
  key_file=$(mktemp)
  trap 'rm -f "$key_file"' EXIT
  printenv RELEASE_KEY >"$key_file"
  deploy/sign-release.sh "$directory" "$key_file"
}

publish() { # TAG
  local version=${1#v} target
  local image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
  printenv GH_TOKEN | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
  for target in amd64 arm64; do
    docker load --input "$directory/kybern-$version-image-$target.tar"
    docker tag "kybern:$version" "$image-$target"
    docker push "$image-$target"
  done
  docker buildx imagetools create --tag "$image" "$image"-{amd64,arm64}
  release_notes "$version" | gh release create "$1" --verify-tag --notes-file - "$directory"/*
}

"$1" "${@:3}"
