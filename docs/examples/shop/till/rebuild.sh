#!/bin/bash
# Has CloudNativePG copy a former primary again if its files are damaged. A power cut during pg_rewind leaves them partly
# overwritten, and the operator would retry the rewind forever.
set -euo pipefail

account=/var/run/secrets/kubernetes.io/serviceaccount
pods=https://kubernetes.default.svc/api/v1/namespaces/$NAMESPACE/pods

request() { # URL [OPTION...]
	curl --silent --show-error --fail --max-time 20 --cacert "$account/ca.crt" --header @- "$@" \
		<<<"Authorization: Bearer $(cat "$account/token")"
}

# Prints the name and UID of each instance that is not ready, provided that the primary is.
list_unready() {
	request "$pods?labelSelector=cnpg.io/cluster=db,cnpg.io/podRole=instance" | jq --raw-output '
		def is_ready: any(.status.conditions[]?; .type == "Ready" and .status == "True");
		.items | select(any(is_ready and .metadata.labels["cnpg.io/instanceRole"] == "primary"))
		| .[] | select(is_ready | not) | "\(.metadata.name) \(.metadata.uid)"'
}

# The errors of pg_rewind that mean damage. Missing old WAL ("could not find previous WAL record") and a failed read are
# not among them: the instance can be intact, and have the only copy of some sales.
damage='find common ancestor'                           # a timeline history is incomplete
damage+='|restore file .*\n.*could not read WAL record' # WAL after the last common checkpoint is missing
damage+='|read file .*/pg_wal/.*: read [0-9]+ of'       # a WAL segment is truncated
damage+='|.* WAL record at [0-9A-F/]+: '                # a WAL record is invalid

# Succeeds if the last run of pg_rewind has found damage. Only the log tells.
is_damaged() { # POD
	request "$pods/$1/log?container=postgres" | jq --raw-input --null-input --exit-status --arg damage "$damage" '
		[inputs | fromjson? | objects | select(.logger == "pg_rewind") | .msg]
		| .[rindex("pg_rewind: connected to server"):] | join("\n")
		| test("pg_rewind: error: could not (\($damage))")' >/dev/null
}

list_unready | while read -r name uid; do
	is_damaged "$name" || continue
	# With the UID, the patch fails if the pod has been replaced.
	request "$pods/$name" --request PATCH --header 'Content-Type: application/merge-patch+json' --output /dev/null \
		--data '{"metadata": {"uid": "'"$uid"'", "annotations": {"alpha.cnpg.io/unrecoverable": "true"}}}'
	echo "Asked the operator to copy $name from the primary, because pg_rewind has found its files damaged."
done
