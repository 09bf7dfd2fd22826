# Builds the documentation of main. To publish it too, set the source of Pages to GitHub Actions in the repository's settings.
name: docs
on:
  push:
    branches: [main]
  workflow_dispatch:

permissions: {}

concurrency:
  group: ${{ github.workflow }}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask docs
        env: {CARGO_TARGET_DIR: target}
      - uses: actions/upload-pages-artifact@v4
        with: {path: target/site/book}

  publish:
    needs: build
    if: github.event.repository.has_pages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {pages: write, id-token: write}
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
