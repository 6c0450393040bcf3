package address

import (
	"testing"

	"github.com/multiformats/go-multiaddr"
	"github.com/stretchr/testify/require"
)

func TestHostPort_FormatsDirectIPAddressesOnly(t *testing.T) {
	for addr, want := range map[string]string{
		"/ip4/192.0.2.1/udp/4847/quic-v1": "192.0.2.1:4847",
		"/ip4/192.0.2.1/tcp/4847":         "192.0.2.1:4847",
		"/ip6/2001:db8::1/tcp/4847":       "[2001:db8::1]:4847",
		"/ip6/fe80::1/tcp/4847":           "",
		"/dns4/berlin.example/tcp/4847":   "",
		"/ip4/192.0.2.1":                  "",
		"/ip4/192.0.2.1/tcp/4847/p2p/12D3KooWGzh1c4XDGNWQkQC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq/p2p-circuit": "",
	} {
		require.Equal(t, want, HostPort(multiaddr.StringCast(addr)), addr)
	}
}
