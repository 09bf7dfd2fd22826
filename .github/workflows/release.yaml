# Publishes a tag vVERSION under the repository's owner. See docs/contributing/releasing.md.
# Only `publish` can write, and it compiles nothing, so no build script sees its token.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions: {}

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {contents: read}
    outputs:
      version: ${{ steps.names.outputs.version }}
      registry: ${{ steps.names.outputs.registry }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Check that the tag is the version
        id: names
        run: |
          version=$(sed -n 's/^version: //p' charts/ferrolb/Chart.yaml)
          if [ "$GITHUB_REF" != "refs/tags/v$version" ]; then
            echo "::error::The chart's version is $version, so this workflow must run on the tag v$version, not on $GITHUB_REF."
            exit 1
          fi
          echo "version=$version" >> "$GITHUB_OUTPUT"
          echo "registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >> "$GITHUB_OUTPUT"
      - run: cargo xtask lint chart

  # The whole workspace, which includes the plugin.
  test-linux:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: cargo test --locked

  # Plain cargo, because xtask does not compile on Windows. `dist` builds the Linux plugins.
  plugin:
    name: plugin (${{ matrix.platform }})
    needs: version
    strategy:
      fail-fast: false
      matrix:
        include:
          - {platform: darwin-amd64, runner: macos-15-intel, target: x86_64-apple-darwin}
          - {platform: darwin-arm64, runner: macos-15, target: aarch64-apple-darwin}
          - {platform: windows-amd64, runner: windows-2025, target: x86_64-pc-windows-msvc, extension: .exe}
          - {platform: windows-arm64, runner: windows-11-arm, target: aarch64-pc-windows-msvc, extension: .exe}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions: {contents: read}
    env:
      CARGO_BUILD_TARGET: ${{ matrix.target }}
      # With a static CRT, users do not need the Visual C++ Redistributable.
      RUSTFLAGS: ${{ startsWith(matrix.platform, 'windows') && '-C target-feature=+crt-static' || '' }}
      BUILT: target/${{ matrix.target }}/release/kubectl-ferrolb${{ matrix.extension }}
      PLUGIN: kubectl-ferrolb-${{ matrix.platform }}${{ matrix.extension }}
    steps:
      # The plugin and its tests embed text files, which must keep their line endings.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup target add "$CARGO_BUILD_TARGET"
      - run: cargo test --locked --package kubectl-ferrolb
      - run: cargo build --locked --release --package kubectl-ferrolb
        env:
          FERROLB_RELEASED_IMAGE: ${{ needs.version.outputs.registry }}/ferrolb-speaker:${{ needs.version.outputs.version }}
      - name: Run the release build
        run: |
          cp "$BUILT" "$PLUGIN"
          "./$PLUGIN" --version
      - uses: actions/upload-artifact@v4
        with:
          name: plugin-${{ matrix.platform }}
          path: ${{ env.PLUGIN }}
          if-no-files-found: error
          overwrite: true

  dist:
    needs: [version, plugin]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions: {contents: read}
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/download-artifact@v5
        with:
          pattern: plugin-*
          merge-multiple: true
          path: ${{ runner.temp }}/plugins
      - run: micromamba create --yes --prefix "$RUNNER_TEMP/syft" --override-channels --channel conda-forge syft=1.44.0
      - name: Build
        run: |
          cargo xtask dist --registry "$REGISTRY" --plugins "$RUNNER_TEMP/plugins" \
            --download-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/v$VERSION"
      - name: Add the SBOM
        run: |
          PATH="$RUNNER_TEMP/syft/bin:$PATH" .github/sbom.sh "$VERSION" > target/dist/ferrolb.spdx.json
          cd target/dist
          sha256sum ferrolb.spdx.json >> SHA256SUMS
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: target/dist, if-no-files-found: error, overwrite: true}

  # `dist` cross-compiles for arm64, so it cannot run that plugin.
  run-linux-plugin:
    needs: dist
    strategy:
      fail-fast: false
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v5
        with: {name: dist}
      - run: |
          tar -xzf kubectl-ferrolb-linux-${{ matrix.arch }}.tar.gz
          ./kubectl-ferrolb --version

  publish:
    needs: [version, test-linux, run-linux-plugin]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions: {contents: write, packages: write}
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/download-artifact@v5
        with: {name: dist}
      - run: sha256sum --check SHA256SUMS
      - run: sudo apt-get update && sudo apt-get install --yes skopeo
      - name: Push the images and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          skopeo login "${REGISTRY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          helm registry login "${REGISTRY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          for name in ferrolb-{controller,speaker,proxy}; do
            skopeo copy --all "oci-archive:$name.tar" "docker://$REGISTRY/$name:$VERSION"
          done
          helm push "ferrolb-$VERSION.tgz" "oci://$REGISTRY/charts"
      - name: Attach the files to the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          if gh release view "v$VERSION" > /dev/null; then
            gh release upload "v$VERSION" --clobber ./*
          else
            flags=(--verify-tag --generate-notes)
            if [[ $VERSION == *-* ]]; then flags+=(--prerelease); fi
            gh release create "v$VERSION" "${flags[@]}" ./*
          fi

  # A new GHCR package is private, and pushing to it succeeds. This runner has never logged in.
  anonymous-pull:
    needs: [version, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - run: sudo apt-get update && sudo apt-get install --yes skopeo
      - name: Pull the images and the chart without credentials
        run: |
          failed=()
          for name in ferrolb-{controller,speaker,proxy}; do
            skopeo copy --all --src-no-creds "docker://$REGISTRY/$name:$VERSION" "oci:$name" || failed+=("$name")
          done
          helm pull "oci://$REGISTRY/charts/ferrolb" --version "$VERSION" || failed+=(charts/ferrolb)
          for name in "${failed[@]}"; do
            echo "::error::Cannot pull $REGISTRY/$name:$VERSION without credentials. New GHCR packages are private." \
              "Open $GITHUB_SERVER_URL/$GITHUB_REPOSITORY_OWNER, then Packages > $name > Package settings >" \
              "Change visibility > Public, and re-run this job."
          done
          [ "${#failed[@]}" = 0 ]
