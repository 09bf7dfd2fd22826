# Publishes the manual of the latest release, or that of main before the first one. A push to main only builds the site.
# The source of Pages must be GitHub Actions in the repository's settings.
name: docs
on:
  push:
    branches: [main]
  # Not the tag itself, because by default only a run on the default branch may deploy to Pages.
  workflow_run:
    workflows: [release]
    types: [completed]
  workflow_dispatch:

permissions: {}

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name == 'push' }}

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {contents: read}
    steps:
      - name: Find the latest release
        id: release
        if: github.event_name != 'push'
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          tag=$(gh release list --exclude-drafts --json tagName,isLatest --jq '.[] | select(.isLatest).tagName')
          echo "tag=$tag" >> "$GITHUB_OUTPUT"
      - uses: actions/checkout@v5
        with:
          ref: ${{ steps.release.outputs.tag }}
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask docs
        env: {CARGO_TARGET_DIR: target}
      - uses: actions/upload-pages-artifact@v4
        with: {path: target/site/book}

  publish:
    needs: build
    if: github.event_name != 'push' && github.event.repository.has_pages
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {pages: write, id-token: write}
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
