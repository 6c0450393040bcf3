package ledger

import (
	"encoding/binary"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// checkVector compares a frozen encoding with its golden file, which later versions and other implementations must
// match. UPDATE=1 rewrites the file.
func checkVector(t *testing.T, name string, got any) {
	t.Helper()
	b, err := json.MarshalIndent(got, "", "  ")
	require.NoError(t, err)
	b = append(b, '\n')
	path := filepath.Join("testdata", "vectors", name+".json")
	if os.Getenv("UPDATE") != "" {
		require.NoError(t, os.WriteFile(path, b, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(b))
}

func testID(n int) decisions.TxnID {
	var id decisions.TxnID
	binary.BigEndian.PutUint64(id[8:], uint64(n))
	id[0] = 1 // never zero
	return id
}

func encodeCommand(t require.TestingT, author peer.ID, txn decisions.Txn) []byte {
	b, err := decisions.EncodeCommand(decisions.Command{Author: author, Txn: txn})
	require.NoError(t, err)
	return b
}
