package k3s

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSpecEnvironment_AppendsSiteNetworksToNoProxy(t *testing.T) {
	type env = map[string]string
	site := []string{"10.1.0.0/16", "10.42.0.0/16"}
	for name, c := range map[string]struct{ user, want env }{
		"no proxy":     {env{"A": "b"}, env{"A": "b"}},
		"no variables": {nil, nil},
		"a list of one's own": {
			env{"HTTPS_PROXY": "http://p:3128", "NO_PROXY": "localhost, 10.1.0.0/16"},
			env{"HTTPS_PROXY": "http://p:3128", "NO_PROXY": "localhost,10.1.0.0/16,10.42.0.0/16"},
		},
		"no list": {
			env{"http_proxy": "http://p:3128"},
			env{"http_proxy": "http://p:3128", "NO_PROXY": "10.1.0.0/16,10.42.0.0/16"},
		},
		"the list in small letters": {
			env{"https_proxy": "p", "no_proxy": "x"}, env{"https_proxy": "p", "no_proxy": "x,10.1.0.0/16,10.42.0.0/16"},
		},
		"containerd's own proxy": {
			env{"CONTAINERD_HTTPS_PROXY": "p", "NO_PROXY": "x"},
			env{"CONTAINERD_HTTPS_PROXY": "p", "NO_PROXY": "x", "CONTAINERD_NO_PROXY": "x,10.1.0.0/16,10.42.0.0/16"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, c.want, Spec{Env: c.user, NoProxy: site}.environment())
		})
	}
}
