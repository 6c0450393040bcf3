# Runs the merge gate on pushes and pull requests. A v* tag also publishes a release.
name: ci

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

env:
  # The latest patch release. go-version-file would install exactly the minimum version in go.mod.
  GO_VERSION: 1.26.x

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # Without root, as on a contributor's laptop. The runner's image includes shellcheck.
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      - run: make check

  docs:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: debian:12
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make docs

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

  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged # namespaces, mounts, loop devices, KVM
    steps:
      # A cache that was saved with zstd is not found without it, so install zstd before the restore.
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates curl git make zstd
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
          cache: false # the next step also caches Go's directories
      - uses: actions/cache@v6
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
      - run: bash .ci/run

  # Users verify signatures against this file's name and the tag (docs/reference/release.md), so do not move this job.
  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [check, vulncheck, test]
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      image: debian:12 # the OS image is built from the host's Debian release
      options: --privileged # mounts and loop devices
    permissions:
      contents: write # the release
      packages: write # the images
      id-token: write # keyless signatures
    steps:
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates gh git make
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
          cache: false # release builds do not use a cache
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Log in to the registry
        run: |
          mkdir -p ~/.docker
          auth=$(printf %s "$GITHUB_ACTOR:$GH_TOKEN" | base64 -w0)
          printf '{"auths": {"ghcr.io": {"auth": "%s"}}}' "$auth" >~/.docker/config.json
        env:
          GH_TOKEN: ${{ github.token }}
      - run: make release VERSION="$GITHUB_REF_NAME" REGISTRY="ghcr.io/$GITHUB_REPOSITORY_OWNER" COSIGN_KEY=keyless
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes build/release/*
        env:
          GH_TOKEN: ${{ github.token }}
