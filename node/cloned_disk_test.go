package node

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/p2p/identity"
)

// A machine's hardware ID also changes when it is restored from a backup or gets a new mainboard.
func TestClonedDisk_KeepsK3sThatMusterNeverStarted(t *testing.T) {
	dir := t.TempDir()
	on := func(machine string) (*identity.Identity, identity.Outcome) {
		id, outcome, err := identity.Open(dir, identity.Hardware{ID: "dmi:" + machine})
		require.NoError(t, err)
		return id, outcome
	}
	on("a")
	id, outcome := on("b")
	require.Equal(t, identity.Replaced, outcome)
	require.NoError(t, resetClonedDisk(id, struct{ k3s.Distro }{}, slog.New(slog.DiscardHandler)), "to stop K3s panics")
	_, outcome = on("b")
	require.Equal(t, identity.Loaded, outcome)

	require.NoError(t, kubernetes.WriteDataMarker(filepath.Join(dir, kubernetes.DataMarkerFile), kubernetes.DataMarker{Epoch: 1}))
	id, _ = on("c")
	require.True(t, mayHaveK3sData(id))
	id, _ = on("d")
	require.True(t, mayHaveK3sData(id), "c went down before it had removed it")
}
