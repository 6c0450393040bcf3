# shellcheck shell=bash
# Waits for hack/demo. e2e/demo tests this file.
#
# The caller sets $timeout in seconds and $log, and defines print_progress.
: "${timeout:?}" "${log:?}"

# wait_for repeats a command until it succeeds. It fails once print_progress has printed no new line for $timeout
# seconds. A line that comes back is not new, so a crash loop is no progress.
wait_for() { # DESCRIPTION COMMAND...
	local deadline=$((SECONDS + timeout)) sampled=$SECONDS line
	local -A seen=()
	until "${@:2}" 2>>"$log"; do
		if [ $((SECONDS - sampled)) -ge $((timeout / 20)) ]; then
			sampled=$SECONDS
			while read -r line; do
				[ -n "${seen[$line]:-}" ] || deadline=$((SECONDS + timeout))
				seen[$line]=1
			done < <(print_progress 2>>"$log")
			if [ $SECONDS -ge $deadline ]; then
				echo "Timed out waiting for $1: the nodes made no progress for $timeout seconds." >&2
				return 1
			fi
		fi
		sleep 1
	done
}

has_exited() { ! kill -0 "$1" 2>/dev/null; } # PID

# wait_for_exit runs a command once, with the patience of wait_for, and returns its status. Its output goes to the log.
wait_for_exit() { # DESCRIPTION COMMAND...
	"${@:2}" <&0 >>"$log" 2>&1 &
	local job=$!
	wait_for "$1" has_exited $job || kill $job
	wait $job
}
