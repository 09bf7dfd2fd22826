#!/usr/bin/env bash
# The steps around `cargo xtask dist` that the release workflow and `cargo xtask rehearse` share. They are not in
# xtask, so that the job with write access compiles nothing and no build script sees its token.
set -euo pipefail

usage='usage: release.sh STEP
  version [TAG]                       Print the version. Fail unless TAG and the changelog name it.
  repository REPO_URL                 Fail unless the manual and the chart name this repository.
  notes REGISTRY REPO_URL [PREVIOUS]  Print the release notes. They list changes only after a PREVIOUS release.
  push REGISTRY                       Push the images and the chart in the current directory.
  sign REGISTRY                       Sign them with cosign.
  pull REGISTRY                       Check that they can be pulled without credentials.'

root=$(dirname "$0")/..
version=$(sed -n 's/^version: //p' "$root/charts/ferrolb/Chart.yaml")
images=(ferrolb-{controller,speaker,proxy})

fail() {
  echo "$*" >&2
  exit 1
}

use_registry() {
  registry=$1
  chart=oci://$registry/charts/ferrolb
  case $registry in
    127.0.0.1:*) tls=false plain_http=true ;;
    *) tls=true plain_http=false ;;
  esac
}

check_tag() {
  [ "$1" = "v$version" ] || fail "The chart's version is $version, so the tag must be v$version, not $1."
  local newest
  newest=$(grep --max-count=1 '^## ' "$root/CHANGELOG.md")
  [ "$newest" = "## $version" ] || fail "The first section of CHANGELOG.md must be '## $version', not '$newest'."
}

check_repository() {
  grep --quiet --line-regexp --fixed-strings "home: $1" "$root/charts/ferrolb/Chart.yaml" ||
    fail "The chart's home is not $1, so the release would have wrong links and commands." \
      "Run 'cargo xtask publish ${1#https://*/}', commit the result, and tag that commit."
}

# Prints the newest changelog section: its upgrade steps for 1, and the rest for 0. Prints nothing for the first
# release, whose readers know no earlier version.
changelog() {
  [ -n "$previous" ] || return 0
  awk -v wanted="$1" '
    /^## / { section++; next }
    /^### / { steps = /^### Upgrade steps/; if (steps) next }
    section == 1 && steps + 0 == wanted
  ' "$root/CHANGELOG.md"
}

notes() {
  local previous=$2
  # A release's page has no relative links.
  sed -E -e 's|\]\(#|](CHANGELOG.md#|g' -e "s|\]\(([^):]+)\)|]($1/blob/v$version/\1)|g" << EOF
## Install

Unpack your platform's \`kubectl-ferrolb\` archive below into your PATH, and follow the [quick start](docs/quick-start.md).
The plugin chooses the settings for your cluster and prints the steps, also for k3s, Talos, Cilium or a migration.

On a new cluster with kube-proxy and no other load balancer, one command is enough. Use addresses of your LAN outside the DHCP range:

\`\`\`sh
helm install ferrolb $chart --version $version -n ferrolb-system --create-namespace \\
  --set 'addressPools[0].name=home,addressPools[0].addresses={192.168.1.200-192.168.1.240}' \\
  --set datapath.enabled=true,datapath.masquerade=true
\`\`\`

## Upgrade

First follow the [changelog](CHANGELOG.md)'s steps for every version after yours.
$(changelog 1)

This keeps your settings, except that it selects the released images instead of those of \`cargo xtask install\` or a mirror:

\`\`\`sh
helm upgrade ferrolb $chart --version $version -n ferrolb-system --reset-then-reuse-values \\
  --set image.repository=$registry,image.tag=
\`\`\`

Upgrade the plugin and the [control plane VIP](docs/control-plane.md#upgrade) separately. To go back, run:

\`\`\`sh
helm rollback ferrolb -n ferrolb-system
\`\`\`

## Changes
$(changelog 0)

The [changelog](CHANGELOG.md) has every version.
EOF
}

push() {
  sha256sum --check --quiet SHA256SUMS
  for name in "${images[@]}"; do
    skopeo copy --all --retry-times=3 --dest-tls-verify="$tls" "oci-archive:$name.tar" "docker://$registry/$name:$version"
  done
  # Last, so that a published chart never lacks its images.
  helm push --plain-http="$plain_http" "ferrolb-$version.tgz" "${chart%/*}"
}

sign() {
  local digest
  for name in "${images[@]}" charts/ferrolb; do
    digest=$(skopeo inspect --raw --retry-times=3 --tls-verify="$tls" "docker://$registry/$name:$version" | sha256sum)
    cosign sign --yes --recursive "$registry/$name@sha256:${digest%% *}"
  done
}

pull() {
  local failed=()
  work=$(mktemp -d)
  trap 'rm -r "$work"' EXIT
  for name in "${images[@]}"; do
    skopeo copy --all --src-no-creds --src-tls-verify="$tls" "docker://$registry/$name:$version" "oci:$work/$name" ||
      failed+=("$name")
  done
  DOCKER_CONFIG=$work HELM_REGISTRY_CONFIG=$work/config.json \
    helm pull --plain-http="$plain_http" "$chart" --version "$version" --destination "$work" || failed+=(charts/ferrolb)
  [ "${#failed[@]}" = 0 ] || fail "Cannot pull from $registry without credentials: ${failed[*]}." \
    "New GHCR packages are private. On the owner's GitHub page, open Packages > NAME > Package settings >" \
    "Change visibility > Public for each, and re-run this job."
}

case ${1:-}:$# in
  version:1) echo "$version" ;;
  version:2) check_tag "$2"; echo "$version" ;;
  repository:2) check_repository "$2" ;;
  notes:3 | notes:4) use_registry "$2"; notes "$3" "${4:-}" ;;
  push:2) use_registry "$2"; push ;;
  sign:2) use_registry "$2"; sign ;;
  pull:2) use_registry "$2"; pull ;;
  *) fail "$usage" ;;
esac
