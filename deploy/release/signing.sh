# shellcheck shell=bash
# Sourced by deploy/release/sign and deploy/release/channel, in the repository's root.
export LC_ALL=C PATH=$PATH:$PWD/build/tools

say() { printf 'release: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# install_tool builds a Go program unless it is installed. Go verifies its source against the checksum database.
install_tool() { # PACKAGE@VERSION
	command -v "$(basename "${1%@*}")" >/dev/null || GOBIN=$PWD/build/tools go install "$1"
}

# sign runs a cosign command with the release's key or identity.
sign() { # COMMAND ARGUMENT...
	install_tool github.com/sigstore/cosign/v3/cmd/cosign@v3.0.4
	if [ "$COSIGN_KEY" = keyless ]; then
		env -u COSIGN_KEY cosign "$@" --yes
	else
		cosign "$@" --yes --key "$COSIGN_KEY" --use-signing-config=false --tlog-upload=false
	fi
}

[ -n "${COSIGN_KEY:-}" ] || die "COSIGN_KEY is not set; run \`cosign generate-key-pair\` and set COSIGN_KEY=cosign.key"
