package storage

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+watermarkFile, Extent{})
	b.JSON("term and vote", votes{})
	b.Frozen("entry checksum", entryChecksum(&raft.Log{Index: 1, Term: 2, Data: []byte("command")}))
	voters := raft.Configuration{Servers: []raft.Server{{ID: "self"}, {ID: "other"}}}
	snapshot, err := encodeSnapshot(newSnapshotMeta(3, 2, voters, 1), []byte("state"))
	require.NoError(t, err)
	b.Frozen("file "+snapshotFile, snapshot)
}
