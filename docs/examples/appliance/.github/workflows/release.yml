# Builds and tests the release of a tag such as v2, and then gives it to every customer.
name: release

on:
  push:
    tags: ["v[0-9]+"]

# Each release is tested as an upgrade from the one before.
concurrency: release

permissions:
  contents: read
  packages: write

env:
  MUSTER_VERSION: v0.1.0

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    environment: release # it holds the signing key, and can require an approval
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: sigstore/cosign-installer@v4.0.0
      - name: Install the tools
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends buildah skopeo jq xorriso e2fsprogs \
            libvirt-daemon-system libvirt-clients dnsmasq-base qemu-system-x86 qemu-utils
          gh release download "$MUSTER_VERSION" --repo muster-edge/muster --pattern muster-linux-amd64
          gh attestation verify muster-linux-amd64 --repo muster-edge/muster \
            --cert-identity "https://github.com/muster-edge/muster/.github/workflows/ci.yml@refs/tags/$MUSTER_VERSION"
          sudo install muster-linux-amd64 /usr/local/bin/muster
          sudo install "$(command -v cosign)" /usr/local/bin/cosign
          sudo docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - name: Build, test and publish
        env:
          COSIGN_KEY: env://COSIGN_PRIVATE_KEY
          COSIGN_PRIVATE_KEY: ${{ secrets.COSIGN_PRIVATE_KEY }}
          COSIGN_PASSWORD: ${{ secrets.COSIGN_PASSWORD }}
        run: |
          # sudo would log the values of the variables that --preserve-env=LIST names.
          sudo --preserve-env --set-home ./test-release stable "$GITHUB_REF_NAME"
          sudo --preserve-env --set-home ./publish-release "$GITHUB_REF_NAME"
      - if: failure()
        run: sudo chown -R "$USER" out/logs
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: out/logs
