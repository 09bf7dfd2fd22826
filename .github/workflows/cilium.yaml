# `cargo xtask test --cilium` with an official release of Cilium.
name: cilium
on:
  schedule:
    - cron: "47 3 * * *"
  workflow_dispatch:
    inputs:
      version: {type: string, required: false, description: "Cilium's version, without the v."}

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

jobs:
  test:
    uses: ./.github/workflows/lab.yaml
    with:
      name: cilium
      command: test --cilium
      cilium: ${{ inputs.version || '1.19.5' }}
