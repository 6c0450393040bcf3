package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// unlimitedListeners are the listeners that do not use internal/connlimit, each with the reason.
var unlimitedListeners = map[string]string{
	"api/socket.go: net.ListenUnix":                          "a unix socket for root, with mode 0600",
	"api/socket.go: http.Server":                             "serves that socket",
	"node/server/access/server.go: http.Server":              "serves users that the mesh host has admitted",
	"k3s/thirdmember/session.go: http.Server":                "etcd streams are long-lived; connection-limited, for etcd members only",
	"vpn/userspace/userspace.go: ipc.UAPIListen":             "a unix socket for root, as in wireguard-go",
	"vpn/userspace/userspace.go: conn.NewDefaultBind":        "WireGuard responds only to known keys",
	"p2p/listen.go: libp2p.New":                              "the mesh host, whose limiter is in p2p/preauth.go",
	"p2p/link.go: net.ListenUDP":                             "sends one packet, and reads none",
	"p2p/link.go: net.ListenConfig":                          "open during one enrolment; one packet is read at a time",
	"p2p/listen.go: net.Listen":                              "finds a free port, and closes it",
	"client/kubernetes.go: net.Listen":                       "finds a free port, and closes it",
	"deploy/hostos/host.go: net.ListenUDP":                   "finds a free port, and closes it",
	"p2p/discovery/rendezvous.go: libp2p.New":                "a temporary host, with libp2p's own limits",
	"node/controller/network/iface/probe.go: packet.Listen":  "replies to a probe on one link; one packet is read at a time",
	"node/controller/network/iface/handshakes.go: unix.Bind": "a passive capture; a limited number of packets is read per probe",
	"p2p/discovery/mdns_socket.go: unix.Bind":                "multicast DNS; one packet is read at a time",
	"p2p/discovery/mdns_socket.go: net.FilePacketConn":       "the same socket",
	"p2p/multicast/browse.go: net.ListenMulticastUDP":        "a laptop's mDNS query; one packet is read at a time",
	"deploy/netboot/broadcast.go: packet.Listen":             "broadcasts on one NIC; one packet is answered at a time",
	"deploy/netboot/server.go: net.ListenUDP":                "TFTP, whose transfers each take a slot: see loader",
}

// listenerConstructors are the functions and types that create a listener or server, other than those named Listen*.
var listenerConstructors = []string{
	"net.FileListener", "net.FilePacketConn", "http.Server", "unix.Bind", "syscall.Bind", "server4.NewIPv4UDPConn",
	"server4.NewServer", "conn.NewDefaultBind", "conn.NewStdNetBind", "ipc.UAPIListen", "libp2p.New",
}

// Ad hoc connection limits tend to be incomplete, so all listeners must use internal/connlimit.
func TestListeners_UseConnectionLimiter(t *testing.T) {
	found := map[string]bool{}
	require.NoError(t, filepath.WalkDir(".", func(name string, d fs.DirEntry, err error) error {
		name = filepath.ToSlash(name)
		switch {
		case err != nil:
			return err
		case d.IsDir():
			// Skip the lab and the tests, which do not run on a node. Nested modules do, so they are checked.
			isHidden := name != "." && strings.HasPrefix(d.Name(), ".")
			isExempt := slices.Contains([]string{"build", "e2e", "docs", "lab", "internal/connlimit"}, name)
			if isHidden || isExempt || d.Name() == "testdata" {
				return fs.SkipDir
			}
		case strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go"):
			for _, l := range listenersIn(t, name) {
				found[name+": "+l] = true
			}
		}
		return nil
	}))
	for l := range found {
		if unlimitedListeners[l] == "" {
			t.Errorf("%s: listen by package internal/connlimit, or say in unlimitedListeners why not", l)
		}
	}
	for l := range unlimitedListeners {
		if !found[l] {
			t.Errorf("%s: there is no such listener", l)
		}
	}
}

// listenersIn returns the listener constructors from other modules that a file uses, such as "net.Listen".
func listenersIn(t *testing.T, name string) (found []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
	require.NoError(t, err)
	var internal []string
	for _, spec := range file.Imports {
		if p := strings.Trim(spec.Path.Value, `"`); strings.HasPrefix(p, module) {
			internal = append(internal, path.Base(p))
		}
	}
	ast.Inspect(file, func(n ast.Node) bool {
		if star, ok := n.(*ast.StarExpr); ok { // a pointer type creates no server
			_, isName := star.X.(*ast.SelectorExpr)
			return !isName
		}
		s, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		pkg, ok := s.X.(*ast.Ident)
		if !ok || pkg.Obj != nil || slices.Contains(internal, pkg.Name) { // Obj: a variable
			return true
		}
		called := pkg.Name + "." + s.Sel.Name
		if slices.Contains(listenerConstructors, called) ||
			strings.HasPrefix(s.Sel.Name, "Listen") && !strings.HasPrefix(s.Sel.Name, "Listener") {
			found = append(found, called)
		}
		return true
	})
	return found
}
