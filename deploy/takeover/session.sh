# shellcheck shell=sh
set -eu
echo "muster-takeover $(uname -sm)"
read -r size || exit 0
folder=
for base in /var/tmp /root /dev/shm; do # some of these may be mounted noexec
	for old in "$base"/muster-takeover.*; do # left behind by a power cut
		[ -d "/proc/$(cat "$old/pid" 2>/dev/null)/fd" ] || rm -rf "$old"
	done
	folder=$(mktemp -d "$base/muster-takeover.XXXXXX") || continue
	printf "#!/bin/sh\n" >"$folder/try" && chmod 700 "$folder/try" && "$folder/try" 2>/dev/null && break
	rm -rf "$folder"
	folder=
done
if [ -z "$folder" ]; then
	echo "cannot execute from /var/tmp, /root or /dev/shm; mount one of them without noexec" >&2
	exit 1
fi
echo $$ >"$folder/pid"
trap 'rm -rf "$folder"' EXIT
trap "exit 1" HUP INT TERM
head -c "$size" | gzip -d >"$folder/muster"
chmod 700 "$folder/muster"
"$folder/muster" internal takeover-host --home "$1" --connection "$2" "$folder"
