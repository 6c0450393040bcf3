package bundle_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/bundletest"
)

func TestPolicy_ReachesTheSite(t *testing.T) {
	policy := bundle.Policy{Timeout: bundle.Timeout(time.Hour), Replace: true, Adopt: true, ClientSideApply: true}
	app := bundletest.Build(t, bundletest.Spec{
		Charts: []bundletest.Chart{{Name: "db", Policy: policy}}, Uninstall: []string{"shop/old"},
	}).Application
	require.Equal(t, policy, app.Charts[0].Policy)
	require.Equal(t, []string{"shop/old"}, app.Uninstall)
}

func TestBuilder_RejectsAnInvalidUninstall(t *testing.T) {
	for _, release := range []string{"old", "shop/", "shop/a/b", "shop/db"} {
		b, err := bundle.NewBuilder(t.TempDir(), "v1", true, both)
		require.NoError(t, err)
		b.SetUninstall([]string{release})
		require.ErrorIs(t, b.AddChart("db", "shop", nil, "", bundle.Policy{}), bundle.ErrInvalid, release)
	}
}
