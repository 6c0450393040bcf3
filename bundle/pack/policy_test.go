package pack

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
)

func TestParse_ReadsAChartsPolicy(t *testing.T) {
	const chart = "version: v1\nuninstall: [shop/old]\ncharts:\n  - {name: db, namespace: shop, manifests: db, "
	s, err := parse("file", []byte(chart+"timeout: 20m, replace: true, adopt: true, client_side_apply: true}"))
	require.NoError(t, err)
	want := bundle.Policy{Timeout: bundle.Timeout(20 * time.Minute), Replace: true, Adopt: true, ClientSideApply: true}
	require.Equal(t, want, s.Charts[0].Policy)
	require.Equal(t, []string{"shop/old"}, s.Uninstall)

	for _, timeout := range []string{"20", "-1m", "25h", "[1m]"} {
		_, err = parse("file", []byte(chart+"timeout: "+timeout+"}"))
		require.ErrorContains(t, err, "file:4: timeout", timeout)
	}
	_, err = parse("file", []byte("images: [a]\nuninstall: [old]"))
	require.ErrorContains(t, err, "file:2: ")
}
