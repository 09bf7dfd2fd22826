# Each job is one cargo command, so every failure can be reproduced locally.
name: ci
on:
  push:
    branches: [main]
  pull_request:
  # These two run the full suite.
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          path: ~/.cache/ferrolb
          key: lint-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      - run: cargo xtask lint

  arm64:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask image --arch arm64

  # The release workflow also runs the tests, on both architectures.
  plugin:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: cargo check --locked --package kubectl-ferrolb --all-targets

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      # The full suite runs on the newest Kubernetes, which is built from source.
      FLAGS: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '--full --kubernetes=source' || '' }}
    steps:
      # The full suite builds the releases from git history.
      - uses: actions/checkout@v5
        with: {persist-credentials: false, fetch-depth: 0}
      - uses: actions/setup-go@v6
        with: {go-version-file: tests/cluster/go.mod, cache: false}
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          path: ~/.cache/ferrolb
          key: test${{ env.FLAGS }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', 'tests/cluster/**', 'tests/released/releases.txt') }}
      - run: sudo -E env "HOME=$HOME" "PATH=$PATH" cargo xtask test ${{ env.FLAGS }}
      # The cache is saved by the runner's user.
      - run: sudo chown -R "$USER" ~/.cache/ferrolb
