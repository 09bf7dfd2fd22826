#!/usr/bin/env bash
# Prints an SPDX SBOM of the crates in the images and the plugin. Run it in the top directory, with syft in the PATH.
set -euo pipefail

version=${1:?usage: .github/sbom.sh VERSION}
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

crates() {
  cargo tree --locked --edges normal --prefix none --format '{p}' "$@"
}

# Cargo.lock also lists the dependencies of the tests, of xtask and of other platforms, so syft gets a pruned copy.
{
  crates --package=ferrolb-{controller,speaker,proxy} --target={x86_64,aarch64}-unknown-linux-musl
  crates --package=kubectl-ferrolb --target={x86_64,aarch64}-{unknown-linux-musl,apple-darwin,pc-windows-msvc}
} > "$work/shipped"
awk -F '"' -v ORS='\n\n' '
  NR == FNR { split($0, word, " "); shipped[word[1] " " word[2]]; next }
  !/^\[\[package/ || ($2 " v" $4) in shipped
' "$work/shipped" RS= Cargo.lock > "$work/Cargo.lock"

SYFT_CHECK_FOR_APP_UPDATE=false syft scan "file:$work/Cargo.lock" \
  --source-name ferrolb --source-version "$version" --output spdx-json
