# Checks that do not block a merge: the scenarios on a real K3s release, one of the long suites, and govulncheck.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      day:
        description: Day whose long suite to run
        type: choice
        options: [today, Mon, Tue, Wed, Thu, Fri, Sat, Sun]

permissions:
  contents: read

env:
  # The latest patch release. go-version-file would install exactly the minimum version in go.mod.
  GO_VERSION: 1.26.x

jobs:
  k3s:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    container:
      image: debian:12
      options: --privileged # namespaces and mounts
    steps:
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates curl git make
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      # The checkout is owned by the runner's user, and Git refuses to read a repository that another
      # user owns.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make e2e-k3s

  # The long suites take turns, because a hosted runner stops a job after six hours. For the same reason, `make test-long`
  # is split over two days.
  long:
    runs-on: ubuntu-latest
    timeout-minutes: 355
    container:
      image: debian:12
      options: --privileged # namespaces, mounts, loop devices, KVM
    steps:
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates curl git make
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: e2e/prepare
      - name: Run the day's suite
        timeout-minutes: 335 # leaves time to upload the logs
        env:
          DAY: ${{ inputs.day || 'today' }}
        run: |
          [ "$DAY" != today ] || DAY=$(date -u +%a)
          case $DAY in
          Mon) make test test-long-unit ;;
          Tue) make test-long-e2e ;;
          Wed) make e2e-vm ;;
          Thu) make e2e-libvirt ;;
          Fri | Sun) make soak D=30m KUBERNETES=1 SEED="$GITHUB_RUN_NUMBER" ;;
          Sat) make fuzz ;;
          esac
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          if-no-files-found: ignore
          path: |
            build/test.log
            build/vm-logs
            **/testdata/fuzz
            **/testdata/rapid

  # Vulnerabilities are also published on days without a commit.
  vulncheck:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      - run: make vulncheck
