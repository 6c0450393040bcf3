package k3s

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

func TestNetworks_FollowK3sPrecedence(t *testing.T) {
	root := t.TempDir()
	check := func(pods, services string, args ...string) {
		t.Helper()
		p, s := networks(root, args)
		require.Equal(t, []string{pods, services}, []string{p.String(), s.String()})
	}
	check("10.42.0.0/16", "10.43.0.0/16")
	check("10.44.0.0/16", "10.45.0.0/16", "--cluster-cidr=10.44.0.0/16", "--service-cidr 10.45.0.0/16")
	check("10.42.0.0/16", "10.43.0.0/16", "--cluster-cidr=nonsense")
	require.NoError(t, os.MkdirAll(root+upstream.ConfigDir, 0o755))
	require.NoError(t, os.WriteFile(root+upstream.ConfigFile,
		[]byte("cluster-cidr: 10.50.0.0/16\nservice-cidr: [10.51.0.0/16]\n"), 0o644))
	check("10.50.0.0/16", "10.51.0.0/16")
	require.NoError(t, os.WriteFile(filepath.Join(root+upstream.ConfigDir, "70.yaml"),
		[]byte("cluster-cidr: 10.52.0.0/16\n"), 0o644))
	check("10.52.0.0/16", "10.51.0.0/16")
	check("10.53.0.0/16", "10.51.0.0/16", "--cluster-cidr=10.53.0.0/16")
}
