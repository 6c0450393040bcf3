package disk

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

func TestKeyRecorder_StoresRecoveryKeyOnce(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	made := sitetest.NewLedger(self, sitetest.Site(t))
	own, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:a"})
	require.NoError(t, err)
	store, err := facts.Open(t.TempDir(), own)
	require.NoError(t, err)
	factCache := site.NewFactCache(self, store, slog.New(slog.DiscardHandler))
	k := &KeyRecorder{Env: controllertest.Env(made), RecoveryKey: filepath.Join(t.TempDir(), "recovery.age")}
	now := func() *site.Snapshot {
		s, err := site.NewWatcher(self, made, factCache, nil, true).Snapshot()
		require.NoError(t, err)
		return s
	}
	var waiting condition.List
	stored := func() string {
		t.Helper()
		result, err := k.Reconcile(t.Context(), now())
		require.NoError(t, err)
		waiting = result.Conditions
		record, _, err := roles.Read[roles.Disk](made.View(), roles.DiskKey(sitetest.A))
		require.NoError(t, err)
		return record.Value.RecoveryKey
	}
	require.Empty(t, stored(), "the disk is not encrypted")
	require.Equal(t, api.RecoveryKeyOnNode, RecoveryKeyLocation(now()))
	for _, step := range []struct{ file, want string }{
		{strings.Repeat("x", roles.MaxRecoveryKeySize+1), ""}, {"one", "one"}, {"another", "one"},
	} {
		require.NoError(t, os.WriteFile(k.RecoveryKey, []byte(step.file), 0o600))
		require.Equal(t, step.want, stored())
		require.Equal(t, step.file != step.want, waiting.Has(condition.RecoveryKeyNotStored))
	}
	require.Equal(t, api.RecoveryKeyInSite, RecoveryKeyLocation(now()))

	require.NoError(t, os.WriteFile(k.RecoveryKey, []byte("one"), 0o600))
	index := made.View().Index()
	stored()
	require.Equal(t, index, made.View().Index(), "it is written once")
}
