#!/bin/sh
# Backs up the volume at /data with restic, or fills an empty one from a backup: `backup.sh backup|restore`.
# A snapshot has consistent copies of the databases in /sqlite, and all other files in /data.
set -euf
umask 077
export RESTIC_CACHE_DIR=/tmp/restic

restoring=/data/.restoring # exists until a restore is complete
id_file=/data/.backup-id
no_repository=10 # restic's exit code

die() {
	echo "$*" >&2
	exit 1
}

find_data() { # EXPRESSION...
	find /data -mindepth 1 -maxdepth 1 ! -name lost+found ! -path $restoring "$@"
}

is_empty() {
	[ -z "$(find_data)" ]
}

# Any failure keeps the application from starting. Otherwise it would start empty whenever the repository is offline.
restore() {
	is_empty || [ -e $restoring ] || return 0
	touch $restoring
	sync /data
	# Discard what an interrupted restore has left, because this one may be of another snapshot, or of none.
	find_data -type d -exec chmod -R u+rwx {} +
	find_data -exec rm -rf {} +
	if [ "$RESTORE" != none ]; then
		snapshots=$(restic list snapshots --no-lock) || [ $? = $no_repository ]
		if [ -n "$snapshots" ] || [ "$RESTORE" != latest ]; then
			restic restore --no-lock "$RESTORE:/sqlite" --target /data
			restic restore --no-lock "$RESTORE:/data" --target /data
		else
			echo "There is no backup yet. The application starts with an empty volume."
		fi
	fi
	sync --file-system /data
	rm $restoring
	sync /data
}

copy_database() { # PATH
	[ -s "/data/$1" ] || die "The database $1 does not exist."
	mkdir -p "$(dirname "/sqlite/$1")"
	# Without the read transaction, each write by the application would restart the copy.
	sqlite3 -bail "/data/$1" '.timeout 60000' BEGIN 'SELECT count(*) FROM sqlite_schema' ".backup /sqlite/$1" >/dev/null
	[ "$(sqlite3 "/sqlite/$1" 'PRAGMA quick_check')" = ok ] || die "The database $1 is corrupt."
}

backup() {
	if is_empty || [ -e $restoring ]; then
		die "The volume is empty, or its restore is not complete."
	fi
	set -- --exclude $id_file
	for database in $DATABASES; do
		copy_database "$database"
		for suffix in '' -wal -shm -journal; do
			set -- "$@" --exclude "/data/$database$suffix"
		done
	done

	# Each volume is a host of its own to restic, and expires only its own snapshots. A new volume therefore cannot
	# displace the backups of a lost one, whatever it contains.
	[ -s $id_file ] || mktemp --dry-run volume-XXXXXXXX >$id_file
	host=$(cat $id_file)

	# A power cut can leave a stale lock.
	restic unlock || { [ $? = $no_repository ] && restic init; }
	restic backup --retry-lock 10m --host "$host" "$@" /data /sqlite
	# shellcheck disable=SC2086 # a list of arguments
	restic forget --retry-lock 10m --host "$host" --prune $KEEP
	if [ -n "${HEARTBEAT_URL:-}" ]; then
		echo "url = $HEARTBEAT_URL" | curl --config - --fail --silent --show-error --max-time 30 --retry 3
	fi
}

case ${1:-} in
backup) backup ;;
restore) restore ;;
*) die "usage: backup.sh backup|restore" ;;
esac
