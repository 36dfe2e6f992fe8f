name: Release
on:
  push:
    tags: ['v[0-9]*']
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/test.yml
  advisories:
    uses: ./.github/workflows/advisories.yml
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # The image's base layer needs mounts.
    container:
      image: rust:1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Build the packages
        shell: bash
        run: |
          git config --system --add safe.directory "$PWD"
          deploy/setup.sh
          . deploy/env.sh
          cargo fetch --locked
          cargo xtask package --arch "$(architecture)" --out packages
          rm packages/SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: packages
  publish:
    needs: [test, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: packages
          merge-multiple: true
      - name: Check that the tag, the packages and the changelog have one version
        run: |
          version=${GITHUB_REF_NAME#v}
          ls "packages/kybern_${version}"_{amd64,arm64}.deb
          awk -v version="$version" '/^## / { is_shown = $2 == version; next } is_shown' CHANGELOG.md >notes.md
          grep -q . notes.md
      - name: Sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          trap 'rm -f "$RUNNER_TEMP/key"' EXIT
          (umask 077 && printenv RELEASE_KEY >"$RUNNER_TEMP/key")
          deploy/sign-release.sh packages "$RUNNER_TEMP/key"
      - name: Publish the image
        env:
          TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          printenv TOKEN | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          for architecture in amd64 arm64; do
            docker load --input "packages/kybern-$version-image-$architecture.tar"
            docker tag "kybern:$version" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image"-{amd64,arm64}
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md packages/*
