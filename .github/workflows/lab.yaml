# Runs one xtask command that starts clusters. The other workflows call it.
name: lab
on:
  workflow_call:
    inputs:
      name: {type: string, required: true, description: Names the cache and the logs.}
      command: {type: string, required: true, description: The arguments of cargo xtask.}
      cilium: {type: string, default: "", description: The version of Cilium to download for the command.}

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 260
    env:
      # Kubernetes and the earlier releases. The jobs' target directories would not fit in a repository's cache.
      CACHED: |
        ~/.cache/ferrolb/cluster
        ~/.cache/ferrolb/releases
      CARGO_INCREMENTAL: 0
    steps:
      # The full suite builds the releases from git history.
      - uses: actions/checkout@v5
        with: {persist-credentials: false, fetch-depth: 0}
      - uses: actions/setup-go@v6
        with: {go-version-file: tests/cluster/go.mod, cache: false}
      - uses: mamba-org/setup-micromamba@v2
      - name: Free disk space, and raise the kernel limits that all lab nodes share
        run: |
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
          sudo sysctl fs.inotify.max_user_instances=1024 net.core.netdev_max_backlog=16384 \
            net.ipv{4,6}.neigh.default.gc_thresh{2=131072,3=262144}
      - run: sudo modprobe br_netfilter
      - if: inputs.cilium != ''
        name: Download Cilium
        env:
          VERSION: ${{ inputs.cilium }}
        run: |
          mkdir "$RUNNER_TEMP/cilium"
          cd "$RUNNER_TEMP/cilium"
          helm pull cilium --repo https://helm.cilium.io --version "$VERSION"
          for name in cilium operator-generic; do
            image="quay.io/cilium/$name:v$VERSION"
            skopeo copy "docker://$image" "docker-archive:$name.tar:$image"
          done
          echo "FERROLB_CILIUM_DIR=$PWD" >> "$GITHUB_ENV"
      - id: cache
        uses: actions/cache/restore@v4
        with:
          path: ${{ env.CACHED }}
          key: lab-${{ inputs.name }}-${{ hashFiles('tests/cluster/**', 'tests/released/releases.txt') }}
          restore-keys: lab-${{ inputs.name }}-
      # Its own time limit leaves time to save the cache and the logs.
      - run: sudo -E env "HOME=$HOME" "PATH=$PATH" cargo xtask ${{ inputs.command }}
        timeout-minutes: 240
      - if: ${{ !cancelled() }}
        run: sudo chown -R "$USER" ~/.cache/ferrolb
      # A key is written only once, so a failed run, whose builds may be incomplete, uses another.
      - if: ${{ !cancelled() && steps.cache.outputs.cache-hit != 'true' }}
        uses: actions/cache/save@v4
        with:
          path: ${{ env.CACHED }}
          key: ${{ steps.cache.outputs.cache-primary-key }}${{ job.status != 'success' && '-failed' || '' }}
      - if: failure()
        run: tar -czf lab-logs.tar.gz -C ~/.cache/ferrolb/target lab-logs
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: lab-logs-${{ inputs.name }}
          path: lab-logs.tar.gz
          retention-days: 14
          overwrite: true
