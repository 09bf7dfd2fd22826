# Publishes a tag vVERSION under the repository's owner. See docs/contributing/releasing.md.
# Started by hand on a branch, it is a dry run that stops before `publish`.
# Only `publish` and `sign` can write, and they compile nothing, so no build script sees their tokens.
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
      - name: Check that the source names this tag and repository
        id: names
        run: |
          if [ "$GITHUB_REF_TYPE" = tag ]; then .github/release.sh version "$GITHUB_REF_NAME"; fi
          .github/release.sh repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          version=$(.github/release.sh version)
          echo "version=$version" >> "$GITHUB_OUTPUT"
          echo "registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >> "$GITHUB_OUTPUT"
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask lint chart
      - run: cargo xtask lint advisories

  rehearse:
    needs: version
    permissions: {contents: read}
    uses: ./.github/workflows/lab.yaml
    with: {name: rehearsal, command: rehearse}

  # The functional tests. The benchmarks also measure the runner, so they do not gate a tag.
  full:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: api, command: test --full --tier=unit --tier=property --tier=model --tier=scripted --tier=api}
          - {name: lab-1, command: "test --full --tier=lab -- --partition=count:1/4"}
          - {name: lab-2, command: "test --full --tier=lab -- --partition=count:2/4"}
          - {name: lab-3, command: "test --full --tier=lab -- --partition=count:3/4"}
          - {name: lab-4, command: "test --full --tier=lab -- --partition=count:4/4"}
          - {name: cluster, command: test --full --tier=cluster}
          - {name: rust-api, command: compat api}
    permissions: {contents: read}
    uses: ./.github/workflows/lab.yaml
    with:
      name: ${{ matrix.name }}
      command: ${{ matrix.command }}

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
    timeout-minutes: 120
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
    needs: [version, rehearse, full, test-linux, run-linux-plugin]
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions: {contents: write, packages: write}
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {name: dist, path: dist}
      - run: sudo apt-get update && sudo apt-get install --yes skopeo
      - name: Push the images and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          skopeo login "${REGISTRY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          helm registry login "${REGISTRY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          cd dist
          ../.github/release.sh push "$REGISTRY"
      - name: Attach the files to the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          previous=$(gh release list --exclude-drafts --json tagName --jq 'map(.tagName) - ["v" + env.VERSION] | first // ""')
          .github/release.sh notes "$REGISTRY" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$previous" > notes.md
          if gh release view "v$VERSION" > /dev/null; then
            gh release upload "v$VERSION" --clobber dist/*
            gh release edit "v$VERSION" --notes-file notes.md
          else
            flags=(--verify-tag --title "FerroLB $VERSION" --notes-file notes.md)
            if [[ $VERSION == *-* ]]; then flags+=(--prerelease); fi
            gh release create "v$VERSION" "${flags[@]}" dist/*
          fi

  # Keyless: the certificate names this workflow and the tag.
  sign:
    needs: [version, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions: {contents: read, packages: write, id-token: write}
    env:
      VERSION: ${{ needs.version.outputs.version }}
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - run: sudo apt-get update && sudo apt-get install --yes skopeo
      - name: Install cosign
        run: |
          micromamba create --yes --prefix "$RUNNER_TEMP/cosign" --override-channels --channel conda-forge cosign=3.0.4
          echo "$RUNNER_TEMP/cosign/bin" >> "$GITHUB_PATH"
      - name: Sign the images and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          skopeo login "${REGISTRY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          cosign login "${REGISTRY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          .github/release.sh sign "$REGISTRY"
      - name: Verify them as docs/security.md says
        run: |
          cosign verify "$REGISTRY"/{ferrolb-controller,ferrolb-speaker,ferrolb-proxy,charts/ferrolb}:"$VERSION" \
            --certificate-oidc-issuer https://token.actions.githubusercontent.com \
            --certificate-identity "https://github.com/$GITHUB_REPOSITORY/.github/workflows/release.yaml@refs/tags/v$VERSION"

  # A new GHCR package is private, and pushing to it succeeds.
  anonymous-pull:
    needs: [version, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions: {contents: read}
    env:
      REGISTRY: ${{ needs.version.outputs.registry }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: sudo apt-get update && sudo apt-get install --yes skopeo
      - run: .github/release.sh pull "$REGISTRY"
