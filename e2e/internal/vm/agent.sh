# Guest agent. Reads one script per line from the virtio port ("ID BASE64"), runs it, and replies "ID CODE BASE64".
# shellcheck shell=sh
modprobe -q virtio_console 2>/dev/null
find_port() {
	for name in /sys/class/virtio-ports/*/name; do
		[ -e "$name" ] || continue
		if [ "$(cat "$name")" = muster.e2e ]; then
			name=${name%/name}
			echo "/dev/${name##*/}"
			return
		fi
	done
}
work=/run/muster-e2e
mkdir -p "$work"
while :; do
	port=$(find_port)
	if [ -z "$port" ] || ! [ -c "$port" ]; then sleep 0.2; continue; fi
	exec 3<>"$port" || { sleep 0.2; continue; }
	while read -r id script <&3; do
		printf '%s' "$script" | base64 -d >"$work/script" 2>/dev/null
		PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root sh "$work/script" >"$work/out" 2>&1 </dev/null 3>&-
		code=$?
		printf '%s %s %s\n' "$id" "$code" "$(tail -c 4000000 "$work/out" | base64 | tr -d '\n')" >&3
	done
	exec 3>&-
	sleep 0.2
done
