# shellcheck shell=bash
# For backup.sh: the database that libpq's environment variables select, as its owner. The state is the database's
# comment, which is replicated but not dumped. A restore is one transaction.

export PGCONNECT_TIMEOUT=10
# A lost machine closes no connection, so both ends give up after a minute. That also releases the locks.
export PGOPTIONS='-c tcp_keepalives_idle=15 -c tcp_keepalives_interval=5 -c tcp_user_timeout=60s'
connection='keepalives_idle=15 keepalives_interval=5 tcp_user_timeout=60000'

tables="SELECT format('%I.%I', schemaname, tablename) AS name FROM pg_tables WHERE tableowner = current_user"

sql() { # ARG...
	# Verbose errors would quote rows.
	psql "$connection" --no-psqlrc --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 --set VERBOSITY=terse "$@"
}

# Runs statements in the session that holds the lock, and waits for them.
in_session() { # SQL
	printf '%s\n' "$1" '\echo done' >&"${session[1]}"
	read -r <&"${session[0]}"
}

lock() {
	coproc session { sql --output /dev/null; }
	in_session "SET client_min_messages = error; SELECT pg_advisory_lock(hashtext('backup.sh'));"
}

read_state() {
	sql --command "SELECT substring(shobj_description(oid, 'pg_database') FROM '^incarnation (.*)')
		FROM pg_database WHERE datname = current_database()"
}

write_state() {
	in_session "COMMENT ON DATABASE :\"DBNAME\" IS 'incarnation $1';"
}

has_data() {
	local found
	found=$(sql <<<"SELECT format('SELECT 1 FROM %s LIMIT 1', name) FROM ($tables) tables \\gexec")
	if [ "$found" ]; then echo true; else echo false; fi
}

# Unlike with a pipe, restic makes no snapshot if the command fails. It can deduplicate only an uncompressed dump.
upload() {
	restic backup "$@" --stdin-filename database.dump --stdin-from-command -- \
		pg_dump --format custom --compress 0 "$connection"
}

# The timeouts let the shop sell again if the uplink fails while its data is being saved.
prepare() {
	restic dump --no-lock "$1" /database.dump >/tmp/database.dump
	in_session "SET idle_in_transaction_session_timeout = '5min'; SET lock_timeout = '1min'; BEGIN;
		SELECT format('LOCK %s IN EXCLUSIVE MODE', name) FROM ($tables) tables \\gexec"
}

replace() {
	in_session 'DROP OWNED BY CURRENT_USER CASCADE; CREATE SCHEMA IF NOT EXISTS public;'
	write_state "$2"
	# Only complete output ends with COMMIT. A comment on an extension would need a superuser.
	pg_restore --single-transaction --no-owner --no-comments --file - /tmp/database.dump >&"${session[1]}"
	in_session ''
	rm /tmp/database.dump
}
