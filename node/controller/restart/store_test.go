package restart

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles/rollout"
)

func TestStore_UpgradeDoesNotRebootWithoutDurableState(t *testing.T) {
	stateDir, runDir, log := filepath.Join(t.TempDir(), "file"), t.TempDir(), slog.New(slog.DiscardHandler)
	require.NoError(t, os.WriteFile(stateDir, nil, 0o600)) // nothing can be written below it
	before := state{Phase: committed, Fence: 1, Subject: rollout.Subject{Kind: rollout.KindUpgrade, ID: "v2"}}
	armed := before.in(restarting)
	armed.Pending = ScopeMachine

	store := OpenStore(stateDir, runDir, log)
	require.NoError(t, store.setState(before))
	require.Error(t, store.setState(armed))
	require.Equal(t, before, store.get().state)
	require.Equal(t, before, OpenStore(stateDir, runDir, log).get().state, "after an agent restart")
}
