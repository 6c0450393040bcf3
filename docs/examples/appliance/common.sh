# shellcheck shell=bash
# Sourced by the other scripts.
set -euo pipefail
cd "$(dirname "$0")"
mkdir -p out

# The repository of the tag that site.yaml follows.
# shellcheck disable=SC2034 # the other scripts use it
repository=$(sed -n 's/^ *follow: \(.*\):stable$/\1/p' site.yaml)

step() { printf '\n== %s %s\n' "$(date +%T)" "$*"; }

# sign signs an image with cosign.key, or with the key that COSIGN_KEY names. It uses no transparency log.
sign() { # IMAGE [FLAG...]
	cosign signing-config create --out out/signing.json
	cosign sign --yes --key "${COSIGN_KEY:-cosign.key}" --signing-config out/signing.json "$@"
}
