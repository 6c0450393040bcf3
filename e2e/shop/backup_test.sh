#!/bin/bash
# Tests the example's backup scripts in its image, with PostgreSQL, SQLite and restic, but without Kubernetes.
# It needs root. TestLongBackupScript_NeverHarmsGoodData runs it.
#
#   backup_test.sh postgres|volume IMAGE_ROOT
set -euo pipefail
kind=$1

if [ $# = 2 ]; then
	here=$(realpath "$(dirname "$0")")
	# shellcheck disable=SC2016 # the inner shell's arguments
	exec unshare --mount --net --ipc --pid --fork --kill-child bash -ec '
		mount -t tmpfs none /mnt && cd /mnt
		mkdir -m 777 dev proc tmp data store
		for dir in "$2"/{bin,etc,lib*,usr}; do mount --mkdir --bind -o ro "$dir" "${dir##*/}"; done
		mount --rbind /dev dev && mount -t proc none proc
		cp -r "$3/backup_test.sh" "$3/../../docs/examples/shop/till/backup" .
		chroot --userspec 26:26 . env -i PATH="/tmp/bin:/$(echo usr/lib/postgresql/*/bin):/usr/bin:/bin" \
			bash /backup_test.sh "$1" || exit' bash "$kind" "$2" "$here"
fi

export RESTIC_REPOSITORY=/store/shop RESTIC_PASSWORD=secret RESTIC_CACHE_DIR=/tmp/restic KEEP='--keep-last 2'
mkdir /tmp/bin

fail() {
	cat /tmp/log
	echo "FAIL: line ${BASH_LINENO[-3]}: $*"
	exit 1
}

succeeds() { # COMMAND
	timeout 5m bash /backup/backup.sh "$1" "$kind" &>/tmp/log || fail "$1 has failed"
}

fails() { # COMMAND MESSAGE
	if bash /backup/backup.sh "$1" "$kind" &>/tmp/log; then fail "$1 has succeeded"; fi
	grep -q "$2" /tmp/log || fail "$1 does not say: $2"
}

equal() { # GOT WANT
	[ "$1" = "$2" ] || fail "got '$1', want '$2'"
}

# saved prints the first snapshot that the last command has made.
saved() { grep -m1 -oP 'snapshot \K\w+(?= saved)' /tmp/log; }

# with_wrapper runs a command while SCRIPT replaces PROGRAM. In the script, `real` runs the program with its arguments.
with_wrapper() { # PROGRAM SCRIPT COMMAND...
	# shellcheck disable=SC2016 # the wrapper's variables
	printf '#!/bin/bash\nargs=("$@"); real() { %s "$@" "${args[@]}"; }\n%s\n' "$(type -P "$1")" "$2" >/tmp/wrapper
	install /tmp/wrapper "/tmp/bin/$1"
	"${@:3}"
	rm "/tmp/bin/$1"
}

sql() { psql -qAtc "$1"; }
sell() { sql "INSERT INTO sales VALUES ($1)"; }
sales() { sql "SELECT string_agg(number::text, ' ' ORDER BY number) FROM sales"; }

new_machine() { # NAME
	createdb --username postgres --owner app "$1"
	export PGDATABASE=$1
}

# shellcheck disable=SC2016 # the wrappers' variables
test_postgres() {
	initdb --auth trust --no-sync /tmp/pg >/dev/null
	pg_ctl start --silent --pgdata /tmp/pg --log /tmp/pg.log --options "-k /tmp -h ''"
	export PGHOST=/tmp PGUSER=app
	createuser --username postgres app

	echo "only a shop that is declared new starts empty, and only if its store answers"
	new_machine first
	fails try_restore 'has no backup'
	NEW_UNTIL=2001-01-01 fails try_restore 'has no backup'
	export NEW_UNTIL=2999-01-01 # nobody removes it
	with_wrapper restic 'exit 1' fails try_restore unreachable
	fails backup 'not been restored'
	succeeds restore
	sql "CREATE TABLE sales (number int PRIMARY KEY); SELECT lo_from_bytea(7, 'logo')" >/dev/null
	sell 1
	succeeds backup
	early=$(saved)

	echo "an ordinary start needs no store"
	with_wrapper restic 'exit 1' succeeds try_restore

	echo "a backup by a wrong clock is the current one, and a failed dump is none"
	sell 2
	with_wrapper restic '[ $1 != backup ] || args=(backup --time "2001-01-01 00:00:00" "${@:2}"); real' succeeds backup
	latest=$(saved)
	sell 3
	with_wrapper pg_dump 'real | head -c 1000; exit 1' fails backup 'command failed'
	with_wrapper pg_dump 'exit 1' fails backup 'command failed'
	with_wrapper pg_dump 'exit 0' fails backup 'could not be read'

	echo "a restore that fails leaves nothing to serve or to back up"
	new_machine second
	RESTIC_PASSWORD=wrong fails try_restore 'rejects the credentials'
	snapshot=$(echo "$RESTIC_REPOSITORY/snapshots/$latest"*)
	rm -r $RESTIC_CACHE_DIR
	mv "$snapshot" /tmp/snapshot && head -c 200 /dev/zero >"$snapshot"
	fails try_restore unreadable
	mv /tmp/snapshot "$snapshot"
	with_wrapper pg_restore 'real | grep -B 999 "ADD CONSTRAINT"; exit 1' fails try_restore Restoring
	with_wrapper pg_restore 'echo "SELECT 1/0;"; real' fails try_restore 'division by zero'
	equal "$(sql "SELECT to_regclass('sales')")" ''
	fails backup 'not been restored'

	echo "of two pods, one restores"
	bash /backup/backup.sh try_restore postgres &>/tmp/other &
	succeeds try_restore
	wait $!
	equal "$(cat /tmp/log /tmp/other | grep -c Restoring)" 1
	equal "$(sales) $(sql "SELECT encode(lo_get(7), 'escape')")" '1 2 logo'

	echo "an old machine displaces nothing, even one that was lost before its first backup"
	new_machine third
	succeeds restore
	PGDATABASE=first fails backup 'was rebuilt'
	PGDATABASE=second fails backup 'was rebuilt'

	echo "an earlier backup replaces nothing that it could not save"
	sell 4
	RESTORE=00000000 fails restore 'no backup 00000000'
	export RESTORE=$early # nobody removes it
	with_wrapper restic '[ $1 != backup ] && real' fails try_restore Saving
	with_wrapper pg_dump 'psql -qc "SET lock_timeout = 100; INSERT INTO sales VALUES (99)" || real' succeeds try_restore
	replaced=$(saved)
	equal "$(sales)" 1

	echo "it is restored once, even if the shop is rebuilt; an emptied database is not backed up"
	sell 5
	succeeds restore
	succeeds backup
	sql 'TRUNCATE sales'
	fails backup 'has been deleted'
	new_machine fourth
	with_wrapper restic '[ $1 != backup ] && real' succeeds restore
	equal "$(sales)" '1 5'

	echo "the replaced data can return, and a rollback of the values repeats no restore"
	sql 'DROP SCHEMA public CASCADE' 2>/dev/null
	RESTORE=$replaced succeeds try_restore
	succeeds try_restore
	equal "$(sales)" '1 2 4'
	RESTORE=$early-2 succeeds try_restore
	equal "$(sales)" 1
}

# move_money writes until /tmp/stop exists. The sum of the accounts is always 0.
move_money() {
	while [ ! -e /tmp/stop ]; do
		echo 'UPDATE accounts SET balance = balance + iif(rowid = 1, -1, 1) WHERE rowid IN (1, 2000);'
	done | sqlite3 -bail -cmd '.timeout 60000' /data/db/till.db
}

contents() {
	sqlite3 -newline ' ' /data/db/till.db 'PRAGMA integrity_check' \
		'SELECT count(*), sum(balance), max(balance) > 0 FROM accounts'
	cat /data/receipt
}

# shellcheck disable=SC2016 # the wrappers' variables
test_volume() {
	export DATABASES=db/till.db

	echo "a new shop backs up a database that is being written"
	fails try_restore 'has no backup'
	NEW_UNTIL=2999-01-01 succeeds restore
	mkdir /data/db
	sqlite3 /data/db/till.db 'PRAGMA journal_mode = WAL' 'CREATE TABLE accounts AS
		SELECT value AS id, 0 AS balance, randomblob(2000) FROM generate_series(1, 2000)' >/dev/null
	echo paid >/data/receipt
	move_money &
	succeeds backup
	good=$(saved)
	touch /tmp/stop
	wait $!

	echo "a restart leaves the data alone"
	echo newer >/data/receipt
	succeeds restore
	equal "$(cat /data/receipt)" newer

	echo "nothing is backed up with an unreadable file, or a missing or corrupt database"
	chmod 0 /data/receipt
	fails backup unreadable
	chmod 600 /data/receipt
	DATABASES=other.db fails backup 'does not exist'
	dd if=/dev/zero of=/data/db/till.db bs=4096 seek=5 count=1 conv=notrunc status=none
	fails backup corrupt

	echo "an earlier backup first saves what it replaces"
	RESTORE=$good succeeds try_restore
	equal "$(contents)" 'ok 2000|0|1 paid'
	equal "$(restic dump "$(saved)" /data/receipt)" newer

	echo "half a restore is not backed up, and is repeated"
	find /data -mindepth 1 -delete
	with_wrapper restic '[[ $* != *:/data* ]] && real' fails try_restore Restoring
	fails backup 'not been restored'
	succeeds try_restore
	equal "$(contents)" 'ok 2000|0|1 paid'
}

"test_$kind"
echo PASS
