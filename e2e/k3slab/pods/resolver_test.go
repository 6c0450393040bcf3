package pods

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestServesPods_RequiresReachableDNSServers(t *testing.T) {
	for text, want := range map[string]bool{
		"":                                       false,
		"search lan\n":                           false,
		"nameserver 10.1.0.1\n":                  true,
		"nameserver 127.0.0.53\noptions edns0\n": false,
		"nameserver 10.1.0.1\nnameserver 127.0.0.53\n":   false,
		"nameserver 192.168.1.1\nnameserver 2001:db8::1": true,
	} {
		require.Equal(t, want, servesPods(text), text)
	}
}
