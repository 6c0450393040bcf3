#!/bin/bash
# Backs up a database or a volume with restic, and restores it before the application starts.
#
#   backup.sh backup|restore postgres|volume
#
# Each restore, and a shop's first start, begins an incarnation of the data. Its name is a counter and a random suffix,
# and is its host name in restic. The current backup is the one with the highest serial number in the highest
# incarnation, so no clock decides that.
#
# The data carries a state: its incarnation, and the values of RESTORE that were carried out. A restore writes it
# together with the data, or last. Data without a state is neither served nor backed up.
#
# postgres.sh and volume.sh each define these functions:
#
#   lock               excludes other runs until this one exits
#   read_state         prints the state, if any
#   write_state STATE
#   has_data           prints true or false
#   upload ARG...      makes a consistent snapshot, or none; the arguments are for `restic backup`
#   prepare ID         prepares to restore a snapshot, and keeps the application from writing
#   replace ID STATE   replaces the data and the state
set -euf -o pipefail
shopt -s inherit_errexit
umask 077
export RESTIC_CACHE_DIR=/tmp/restic
: "${RESTORE:=}" "${NEW_UNTIL:=}"

# Two exit codes of restic, and ours if waiting cannot help.
incomplete=3
no_repository=10
bad_setting=64

die() { # MESSAGE [EXIT_CODE]
	echo "$1" >&2
	exit "${2:-1}"
}

# Sets incarnation and restored.
load_state() {
	local state
	state=$(read_state)
	read -r incarnation restored <<<"$state"
}

# Sets snapshots, current, and is_initialised.
load_snapshots() {
	local status=0
	is_initialised=true
	snapshots=$(timeout 2m restic snapshots --no-lock --json 2>/tmp/errors) || status=$?
	if [ $status = $no_repository ]; then
		is_initialised=false
		snapshots='[]'
	elif [ $status != 0 ]; then
		cat /tmp/errors >&2
		die "The backup store is unreachable, or rejects the credentials."
	elif grep Ignoring /tmp/errors >&2; then # restic only warns, although that snapshot may be the newest
		die "A backup is unreadable. If this lasts, delete its file from the repository's directory snapshots."
	fi
	snapshots=$(jq 'def tag($name): .tags[]? | select(startswith($name + "=")) | ltrimstr($name + "=");
		map({
			id: .short_id, incarnation: .hostname, serial: ([tag("serial") | tonumber][0]),
			has_data: ([tag("data")] != ["false"]), restored: ([tag("restored")] | join(" "))
		})' <<<"$snapshots")
	current=$(jq 'map(select(.serial)) | max_by([.incarnation, .serial])' <<<"$snapshots")
}

of_current() { # FIELD
	jq --raw-output ".$1 // empty" <<<"$current"
}

counter_of() { # INCARNATION
	echo $((10#0${1%-*}))
}

is_restore_requested() {
	[[ $RESTORE && " $restored " != *" $RESTORE "* ]]
}

is_ready() {
	[ "$incarnation" ] && ! is_restore_requested
}

backup() {
	local newest has_data serial tags request
	lock
	load_state
	[ "$incarnation" ] || die "The data has not been restored yet, so it is not backed up."
	load_snapshots
	newest=$(of_current incarnation)
	if [[ $newest != "$incarnation" && $(counter_of "$newest") -ge $(counter_of "$incarnation") ]]; then
		die "This is incarnation $incarnation, but the shop was rebuilt as $newest. Only that one is backed up."
	fi
	has_data=$(has_data)
	if [[ $has_data = false && $(of_current has_data) ]]; then
		die "All data has been deleted, so it is not backed up. The last backup is $(of_current id)."
	fi
	serial=serial=$(($(of_current serial) + 1))
	tags=$serial,data=$has_data
	for request in $restored; do
		tags+=,restored=$request
	done

	$is_initialised || restic init
	restic unlock # a power cut leaves a stale lock
	# After a read error, restic saves a snapshot without that file.
	# shellcheck disable=SC2064 # the variables are local
	trap "[ \$? != $incomplete ] || restic forget --host $incarnation --tag $serial --unsafe-allow-remove-all" EXIT
	upload --host "$incarnation" --tag "$tags"
	trap - EXIT
	# By a wrong clock, the new backup can look like the oldest.
	# shellcheck disable=SC2086 # a list of arguments
	restic forget --host "$incarnation" --keep-tag "$serial" $KEEP --compact --prune ||
		echo "The backup is complete, but older ones could not be deleted." >&2
}

try_restore() {
	local id next has_data
	load_state
	if is_ready; then return; fi # an ordinary start needs no uplink
	lock
	load_state
	if is_ready; then return; fi

	echo "Looking for a backup."
	load_snapshots
	id=$(of_current id)
	[ "$incarnation" ] || restored=$(of_current restored)
	if is_restore_requested; then
		id=${RESTORE%-*}
		restored+=" $RESTORE"
		jq --exit-status --arg id "$id" 'any(.id == $id)' <<<"$snapshots" >/dev/null ||
			die "The repository has no backup $id. Correct backup.restore." $bad_setting
	fi
	printf -v next %06d-%08x $(($(counter_of "$(of_current incarnation)") + 1)) "$SRANDOM"

	if [ "$id" ]; then
		echo "Restoring backup $id."
		prepare "$id"
		has_data=$(has_data)
		if $has_data; then
			echo "Saving the data that it replaces."
			restic unlock
			upload --host replaced
		fi
		replace "$id" "$next $restored"
	elif [[ $snapshots != '[]' || $(date +%F) > $NEW_UNTIL ]]; then
		die "The repository has no backup of this shop. Check its address. If the shop is new, set backup.newUntil."
	else
		echo "The shop is new, and starts empty."
		write_state "$next"
	fi
	echo "This is incarnation $next."
	touch /tmp/is-new-incarnation
}

restore() {
	until bash "$0" try_restore "$kind"; do
		[ $? != $bad_setting ] || exit $bad_setting
		echo "The application waits. Trying again in 10 seconds."
		sleep 10
	done
	# The first backup locks the previous incarnation out. A store that refuses it must not keep the shop closed.
	if [ -e /tmp/is-new-incarnation ]; then
		rm /tmp/is-new-incarnation
		timeout 2m bash "$0" backup "$kind" || echo "The first backup has failed, and is left to the schedule." >&2
	fi
}

[[ $* =~ ^(backup|restore|try_restore)\ (postgres|volume)$ ]] ||
	die "usage: backup.sh backup|restore postgres|volume" $bad_setting
# A container's first process ignores signals that it does not trap, and bash delays a trap until the foreground command
# ends. So the work runs in the background, and ends with the container. Some PostgreSQL images stop with SIGINT.
if [ $$ = 1 ]; then
	trap 'die "Stopped by a signal."' TERM INT
	bash "$0" "$@" &
	wait $!
	exit
fi
kind=$2
# shellcheck source=/dev/null
. "$(dirname "$0")/$kind.sh"
"$1"
