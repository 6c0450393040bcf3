package replica

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+watermarkFile, position{})
	command := func(index uint64) []Command {
		txn := decisions.Txn{ID: decisions.TxnID{byte(index)}}.Set("key", []byte{byte(index)})
		data, err := decisions.EncodeCommand(decisions.Command{Author: "author", Txn: txn})
		require.NoError(t, err)
		return []Command{{Prev: index - 1, Index: index, Data: data}}
	}
	dir := t.TempDir()
	r, err := Open(dir, generations.Site{ID: "site", Generation: 1}, OSDisk{}, &notify.Notifier{})
	require.NoError(t, err)
	r.Apply(command(1))
	require.NoError(t, r.WriteSnapshot(r.state))
	r.Apply(command(2))
	require.NoError(t, r.Close())
	for _, name := range []string{snapshotFile, logFile} {
		data, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		b.Frozen("file "+name, data)
	}
}
