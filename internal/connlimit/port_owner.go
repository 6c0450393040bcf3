package connlimit

import (
	"bufio"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// PortOwner returns the name and PID of the process that listens on a port, or "" if none is visible. protocol is "udp"
// or "tcp".
func PortOwner(protocol string, port int) string {
	sockets := map[string]bool{}
	for _, table := range []string{protocol, protocol + "6"} {
		collectSocketInodes("/proc/thread-self/net/"+table, port, sockets)
	}
	if len(sockets) == 0 {
		return ""
	}
	files, _ := filepath.Glob("/proc/[0-9]*/fd/*") // the pattern is valid
	for _, file := range files {
		if to, err := os.Readlink(file); err != nil || !sockets[to] {
			continue // not our socket, or the process has exited
		}
		process := filepath.Dir(filepath.Dir(file))
		name, _ := os.ReadFile(process + "/comm") // the PID alone is enough
		return strings.TrimSpace(string(name)) + " (PID " + filepath.Base(process) + ")"
	}
	return ""
}

// tcpListen is the TCP_LISTEN state (include/net/tcp_states.h).
const tcpListen = "0A"

// collectSocketInodes adds the sockets bound to port, in the form of the links in /proc/PID/fd. See proc_net_udp(5).
func collectSocketInodes(table string, port int, sockets map[string]bool) {
	f, err := os.Open(table)
	if err != nil {
		return // a kernel without IPv6
	}
	defer f.Close() // read-only
	for lines := bufio.NewScanner(f); lines.Scan(); {
		fields := strings.Fields(lines.Text())
		if len(fields) < 10 || (strings.Contains(table, "tcp") && fields[3] != tcpListen) {
			continue
		}
		_, hex, _ := strings.Cut(fields[1], ":")
		if at, err := strconv.ParseUint(hex, 16, 16); err == nil && int(at) == port {
			sockets["socket:["+fields[9]+"]"] = true
		}
	}
}
