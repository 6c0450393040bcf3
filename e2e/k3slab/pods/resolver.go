package pods

import (
	"net/netip"
	"os"
	"strings"
)

// resolvConf selects the pods' resolv.conf as K3s does: the host's if pods can reach its DNS servers (so not on
// loopback), otherwise one with a public server.
func (n Node) resolvConf() (string, error) {
	for _, path := range []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"} {
		text, err := os.ReadFile(path)
		if err == nil && servesPods(string(text)) {
			return path, nil
		}
	}
	path := n.path("etc", "resolv.conf")
	return path, os.WriteFile(path, []byte("nameserver 8.8.8.8\n"), 0o644)
}

func servesPods(resolvConf string) bool {
	found := false
	for line := range strings.Lines(resolvConf) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[0] != "nameserver" {
			continue
		}
		addr, err := netip.ParseAddr(fields[1])
		if err != nil || !addr.IsGlobalUnicast() {
			return false
		}
		found = true
	}
	return found
}
