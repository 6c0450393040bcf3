# Checks that do not block a merge: the long suites, fuzzing, the scenarios on a real K3s release, and govulncheck.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      day:
        description: Day whose suite of the rotation to run
        type: choice
        options: [today, Mon, Tue, Wed, Thu, Fri, Sat, Sun]

permissions:
  contents: read

env:
  # The latest patch release. go-version-file would install exactly the minimum version in go.mod.
  GO_VERSION: 1.26.x

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        # A shard is one of several equal parts of the long suite, or of the scenarios that need the whole host.
        suite:
          - test-properties
          - fuzz
          - e2e-k3s
          - rotation
          - shard-long-1
          - shard-long-2
          - shard-long-3
          - shard-whole-host-1
          - shard-whole-host-2
          - shard-whole-host-3
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: debian:12
      options: --init --privileged # reap orphans; namespaces, mounts, loop devices, KVM
      volumes:
        - /tmp # the lab's containerd cannot keep its data on overlayfs
        - /dev:/dev # otherwise a copy, without the partitions of new loop devices (moby/moby#27886)
        - /lib/modules:/lib/modules:ro # the lab loads br_netfilter
    steps:
      # A cache that was saved with zstd is not found without it, so install zstd before the first restore.
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates curl git make zstd
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the mixed-version scenarios build an older commit
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
          cache: ${{ !startsWith(matrix.suite, 'shard-') }} # the next step also restores Go's directories
      - name: Reuse the merge gate's builds, so that no shard compiles the fake K3s
        if: startsWith(matrix.suite, 'shard-')
        uses: actions/cache/restore@v6
        with:
          path: |
            ~/.cache/go-build
            ~/.cache/muster
            ~/go/pkg/mod
          key: test-${{ hashFiles('**/go.sum', 'e2e/k3slab/**', 'deploy/os/**') }}
          restore-keys: test-
      # The checkout is owned by the runner's user, and Git refuses to read a repository that another
      # user owns.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Keep the fuzzing corpus between runs
        if: matrix.suite == 'fuzz'
        uses: actions/cache@v6
        with:
          path: ~/.cache/go-build/fuzz
          key: fuzz-${{ github.run_id }} # a cache is immutable, so each run saves a new one
          restore-keys: fuzz-
      - name: Install micromamba, for the add-ons of the fake K3s
        if: startsWith(matrix.suite, 'shard-') || matrix.suite == 'rotation'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: hack/prepare
      - name: Run the suite
        timeout-minutes: 345 # leaves time to upload the logs
        env:
          JOB: ${{ matrix.suite }}
          DAY: ${{ inputs.day || 'today' }}
          FUZZTIME: 10s
          PROVISIONING: ^Test(ZeroTouch|Libvirt|ConfigDrive|PeerInstall|ISO|Netboot)_
        run: |
          [ "$DAY" != today ] || DAY=$(date -u +%a)
          case $JOB/$DAY in
          shard-long-*) make test-long SHARD="${JOB##*-}/3" TIMEOUT=3h ;;
          shard-whole-host-*) make test-whole-host SHARD="${JOB##*-}/3" TIMEOUT=3h ;;
          rotation/Mon) make test-system test-packages ;;
          rotation/Tue) make soak-kubectl D=30m SEED="$GITHUB_RUN_NUMBER" ;;
          rotation/Wed) make test-e2e SUITE=os RUN=. SKIP="$PROVISIONING" ;;
          rotation/Thu) e2e/os/prepare libvirt; make test-e2e SUITE=os RUN="$PROVISIONING" ;;
          rotation/*) make soak D=30m MACHINES=$((GITHUB_RUN_NUMBER % 4 + 1)) SEED="$GITHUB_RUN_NUMBER" ;;
          *) make "$JOB" ;;
          esac
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.suite }}
          if-no-files-found: ignore
          path: |
            build/test
            build/test-queue
            build/e2e-k3s.md
            build/vm-logs
            **/testdata/fuzz
            **/testdata/rapid

  # Vulnerabilities are also published on days without a commit.
  vulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      - run: make vulncheck
