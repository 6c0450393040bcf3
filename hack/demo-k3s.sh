# shellcheck shell=bash
# Chooses the K3s for hack/demo, which describes the variables. e2e/demo tests this file.
#
# The caller runs in the repository's root, and sets $work to an empty directory.
: "${work:?}"

k3s_job= # the process group that downloads or builds K3s

# in_background runs a command that prints the path of a K3s binary. Its messages go to a log, except for those on file
# descriptor 3.
in_background() { # COMMAND...
	: >"$work/k3s.log"
	set -m # a process group of its own, so that cancel_k3s also stops the compilers
	"$@" 3>&1 >"$work/k3s.path" 2>>"$work/k3s.log" </dev/null &
	k3s_job=$!
	set +m
}

cancel_k3s() { [ -z "$k3s_job" ] || kill -- "-$k3s_job" 2>/dev/null || true; }

build_fake() {
	echo "the fake K3s, built from upstream Kubernetes" >"$work/k3s.origin"
	e2e/k3slab/prepare 2>&3
	K3SLAB_SQLITE=optional chrt --idle 0 e2e/k3slab/build # three masters use etcd
}

download_release() {
	echo "the real K3s, downloaded from ${K3S_MIRROR:-its release page}" >"$work/k3s.origin"
	hack/download-k3s
}

download_or_build() {
	local status=0
	download_release || status=$?
	[ $status = 1 ] || return $status # a wrong checksum is 4
	echo "K3s cannot be downloaded, so the demo builds a fake K3s in the background." >&3
	sed -n '$s/^\(muster: \)\?/  Cause: /p' "$work/k3s.log" >&3
	echo "the real K3s could not be downloaded" >"$work/k3s.fallback"
	: >"$work/k3s.log"
	build_fake
}

use_file() {
	echo "$K3S_BIN" >"$work/k3s.origin"
	realpath "$K3S_BIN"
}

check_k3s_choice() {
	[[ ${K3S_BIN:-} =~ ^(download|fake)?$ ]] && return
	[[ -f $K3S_BIN && -x $K3S_BIN ]] && return
	echo "K3S_BIN must be download, fake or an executable file, not $K3S_BIN." >&2
	exit 2
}

# fetch_k3s starts to download or build K3s.
fetch_k3s() {
	case ${K3S_BIN:-} in
	'') in_background download_or_build ;;
	download) in_background download_release ;;
	fake) in_background build_fake ;;
	*) in_background use_file ;;
	esac
}

is_fetching_k3s() { [ -n "$k3s_job" ] && kill -0 "$k3s_job" 2>/dev/null; }

# await_k3s shows the progress of the download or build, and sets $k3s. It exits if there is no K3s.
await_k3s() {
	[ -n "$k3s_job" ] || return 0
	local status=0
	if is_fetching_k3s; then tail --lines 1 --follow --sleep-interval 0.2 --pid "$k3s_job" "$work/k3s.log"; fi
	wait "$k3s_job" || status=$?
	k3s_job=
	if [ $status != 0 ]; then
		echo "The demo cannot use $(<"$work/k3s.origin"):" >&2
		tail --lines 20 "$work/k3s.log" >&2
		exit $status
	fi
	k3s=$(<"$work/k3s.path")
}

# start_k3s calls START with the K3s binary, and exits if that fails. But if the demo itself chose the real K3s, it
# calls REPORT and RESET, and starts again with the fake.
start_k3s() { # START REPORT RESET
	await_k3s
	"$1" "$k3s" && return
	echo "Kubernetes did not become ready with $(<"$work/k3s.origin")."
	if [ -n "${K3S_BIN:-}" ] || [ -e "$work/k3s.fallback" ]; then exit 1; fi
	"$2"
	echo "The demo continues with a fake K3s, on a new site."
	echo "the real K3s did not become ready" >"$work/k3s.fallback"
	in_background build_fake
	"$3"
	start_k3s "$@"
}

describe_k3s() {
	echo "This demo ran $(<"$work/k3s.origin"): $("$k3s" --version | sed -n 1p)."
	[ ! -e "$work/k3s.fallback" ] || echo "It used the fake because $(<"$work/k3s.fallback")."
}
