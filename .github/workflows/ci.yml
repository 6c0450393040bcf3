# Runs the merge gate and the demo on pushes and pull requests. A v* tag also publishes a release.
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
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      - run: make test lint

  # The README's first command, with the real K3s. It runs on the runner itself, which has a stock kernel and systemd.
  demo:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
          cache: false # as on a fresh machine
      - run: sudo env "PATH=$PATH" make demo K3S_BIN=download DEMO_EXIT=1
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: demo-report
          path: build/demo-report.tar.gz

  docs:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: debian:12
      options: --init # reap orphans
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
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
      - run: make vulncheck

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --init --privileged # reap orphans; namespaces, mounts, loop devices, KVM
      volumes:
        - /tmp # the lab's containerd cannot keep its data on overlayfs
        - /dev:/dev # otherwise a copy, without the partitions of new loop devices (moby/moby#27886)
        - /lib/modules:/lib/modules:ro # the lab loads br_netfilter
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
      - name: Upgrade and roll back a VM
        run: make test-e2e SUITE=os RUN=Upgrade_ChangesVersion

  # The signing job refuses an unpinned release. Find that out before hours of tests.
  pins:
    if: startsWith(github.ref, 'refs/tags/v')
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: deploy/release/pin --check

  # The merge gate uses a fake K3s. No release is built unless Muster works with the K3s release that it ships.
  k3s:
    needs: [pins, demo]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: debian:12
      options: --init --privileged # reap orphans; namespaces, mounts, loop devices
      volumes:
        - /tmp # the lab's containerd cannot keep its data on overlayfs
        - /dev:/dev # otherwise a copy, without the partitions of new loop devices (moby/moby#27886)
        - /lib/modules:/lib/modules:ro # the lab loads br_netfilter
    steps:
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
          cache: false # as on a fresh machine
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make e2e-k3s
        timeout-minutes: 345 # leaves time to upload the report
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: k3s-report
          path: build/e2e-k3s.md

  # A release takes three jobs, so that the build's many dependencies can neither sign nor write to the repository.
  # docs/reference/release.md lists the repository settings that they rely on.
  build:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [check, vulncheck, test, k3s]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12 # the OS image is built from the host's Debian release
      options: --init --privileged # reap orphans; mounts and loop devices
      volumes:
        - /dev:/dev # otherwise a copy, without new loop devices (moby/moby#27886)
    permissions:
      contents: read
      packages: write # the images
    outputs:
      checksums: ${{ steps.digests.outputs.checksums }}
      images: ${{ steps.digests.outputs.images }}
    steps:
      - name: Install prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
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
      - run: make release VERSION="$GITHUB_REF_NAME" REGISTRY="ghcr.io/$GITHUB_REPOSITORY_OWNER"
        env:
          K3S_CHECKSUMS: deploy/release/k3s.sha256
      - name: Pass on the digests
        id: digests
        run: |
          echo "checksums=$(base64 -w0 build/release/SHA256SUMS)" >>"$GITHUB_OUTPUT"
          echo "images=$(base64 -w0 build/release/images.txt)" >>"$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@v7
        with:
          name: release-files
          path: build/release
          compression-level: 0
          retention-days: 30 # as long as the next job can wait for approval

  # Users verify signatures against this file's name and the tag (docs/reference/release.md), so do not move this job.
  # It receives only digests, and runs nothing that the build produced.
  sign:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    concurrency: release-channel # one job at a time reads and moves a channel's tag
    permissions:
      contents: read
      id-token: write # keyless signatures
      packages: write # the images' signatures, and the channel's tag
      attestations: write # provenance
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: deploy/release/pin --check
      # Go builds cosign and crane, and verifies their source against the checksum database.
      - uses: actions/setup-go@v7
        with:
          go-version: ${{ env.GO_VERSION }}
          check-latest: true
          cache: false # other jobs can write to the cache
      - name: Sign the digests
        run: |
          mkdir -p build/release
          base64 -d <<<"$CHECKSUMS" >build/release/SHA256SUMS
          base64 -d <<<"$IMAGES" >build/release/images.txt
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          COSIGN_KEY=keyless REGISTRY="ghcr.io/$GITHUB_REPOSITORY_OWNER" deploy/release/sign
        env:
          CHECKSUMS: ${{ needs.build.outputs.checksums }}
          IMAGES: ${{ needs.build.outputs.images }}
          GH_TOKEN: ${{ github.token }}
      - name: List the files and images for the provenance
        run: sed -E 's/(.+):.+@sha256:(.+)/\2  \1/' build/release/images.txt | cat build/release/SHA256SUMS - >subjects
      - uses: actions/attest@v4
        with:
          subject-checksums: subjects
      - uses: actions/upload-artifact@v7
        with:
          name: release-signature
          path: build/release/SHA256SUMS.sigstore.json
      # Last, because sites begin to upgrade.
      - name: Sign the OS image for its channel, and move the tag
        run: COSIGN_KEY=keyless REGISTRY="ghcr.io/$GITHUB_REPOSITORY_OWNER" deploy/release/channel "$GITHUB_REF_NAME"

  publish:
    needs: [build, sign]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write # the release
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: release-{files,signature}
          merge-multiple: true
      - name: Check that these are the files that were signed
        run: base64 -d <<<"$CHECKSUMS" | cmp - SHA256SUMS && sha256sum --check --strict SHA256SUMS
        env:
          CHECKSUMS: ${{ needs.build.outputs.checksums }}
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes ./*
        env:
          GH_TOKEN: ${{ github.token }}
