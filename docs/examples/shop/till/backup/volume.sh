# shellcheck shell=bash
# For backup.sh: the volume at /data. DATABASES lists its SQLite databases, relative to the volume and without spaces.
# A snapshot has consistent copies of those in /tmp/sqlite, and all other files in /data.

state_file=/data/.backup-state

find_data() { # EXPRESSION...
	find /data -mindepth 1 -maxdepth 1 ! -name lost+found ! -path "$state_file*" "$@"
}

lock() {
	exec 9</data
	flock 9
}

read_state() {
	[ ! -e $state_file ] || cat $state_file
}

write_state() {
	echo "$1" >$state_file.new
	sync --file-system /data
	mv $state_file.new $state_file
	sync /data
}

has_data() {
	local found
	found=$(find_data)
	if [ "$found" ]; then echo true; else echo false; fi
}

copy_database() { # PATH
	local copy=/tmp/sqlite/$1
	[ -s "/data/$1" ] || die "The database $1 does not exist."
	mkdir -p "$(dirname "$copy")"
	# Without the read transaction, each write by the application would restart the copy.
	sqlite3 -bail "/data/$1" '.timeout 60000' BEGIN 'SELECT count(*) FROM sqlite_schema' ".backup $copy" >/dev/null
	[ "$(sqlite3 "$copy" 'PRAGMA quick_check')" = ok ] || die "The database $1 is corrupt."
}

upload() {
	local database suffix unreadable
	# restic would make a snapshot without them.
	unreadable=$(find /data -name lost+found -prune -o ! -type l ! -readable -print -quit)
	[ -z "$unreadable" ] || die "$unreadable is unreadable. Run the backup as the application's user."
	rm -rf /tmp/sqlite
	mkdir /tmp/sqlite
	for database in ${DATABASES:-}; do
		copy_database "$database"
		for suffix in '' -wal -shm -journal; do
			set -- "$@" --exclude "/data/$database$suffix"
		done
	done
	restic backup "$@" --exclude "$state_file*" --exclude /data/lost+found /data /tmp/sqlite
}

# The application has not started, so its databases can be saved as plain files, even corrupt ones.
prepare() {
	DATABASES=
}

replace() {
	write_state ''
	find_data -type d -exec chmod -R u+rwx {} +
	find_data -exec rm -rf {} +
	restic restore --no-lock "$1:/tmp/sqlite" --target /data
	restic restore --no-lock "$1:/data" --target /data
	write_state "$2"
}
