package k3s

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"syscall"

	"github.com/vishvananda/netlink"

	"github.com/muster-edge/muster/k3s/upstream"
)

// APIConnections are the TCP connections from the host's network namespace to the API servers of other machines.
type APIConnections struct{}

// Count returns the number of connections and connection attempts to a server.
func (APIConnections) Count(server netip.Addr) (int, error) {
	sockets, err := apiSockets(server)
	return len(sockets), err
}

// Abort ends the connections and connection attempts to a server, as `ss --kill` does. Their owners see an error at
// once. It needs CAP_NET_ADMIN and a kernel with CONFIG_INET_DIAG_DESTROY.
func (APIConnections) Abort(server netip.Addr) error {
	sockets, err := apiSockets(server)
	if err != nil {
		return err
	}
	for _, id := range sockets {
		err := netlink.SocketDestroy(&net.TCPAddr{IP: id.Source, Port: int(id.SourcePort)},
			&net.TCPAddr{IP: id.Destination, Port: int(id.DestinationPort)})
		if err != nil && !errors.Is(err, syscall.ENOENT) {
			return fmt.Errorf("abort a connection to the API server at %s: %w", server, err)
		}
	}
	return nil
}

func apiSockets(server netip.Addr) ([]netlink.SocketID, error) {
	all, err := netlink.SocketDiagTCP(syscall.AF_INET)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, fmt.Errorf("list TCP connections: %w", err)
	}
	var sockets []netlink.SocketID
	for _, s := range all {
		isOpen := s.State == netlink.TCP_ESTABLISHED || s.State == netlink.TCP_SYN_SENT
		isAPI := strconv.Itoa(int(s.ID.DestinationPort)) == upstream.APIPort
		if isOpen && isAPI && s.ID.Destination.Equal(server.AsSlice()) {
			sockets = append(sockets, s.ID)
		}
	}
	return sockets, nil
}
