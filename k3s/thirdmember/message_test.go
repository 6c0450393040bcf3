package thirdmember

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
)

func frameOf(t require.TestingT, m raftpb.Message) []byte {
	body, err := m.Marshal()
	require.NoError(t, err)
	return append(binary.BigEndian.AppendUint64(nil, uint64(len(body))), body...)
}

func TestReadMessage_DecodesWhatEtcdSends(t *testing.T) {
	large := make([]byte, 1<<20)
	for _, c := range []struct {
		sent raftpb.Message
		last uint64
	}{
		{raftpb.Message{Type: raftpb.MsgHeartbeat, To: 3, From: 1, Term: 7, Commit: 41, Context: []byte("read")}, 0},
		{raftpb.Message{
			Type: raftpb.MsgApp, To: 3, From: 1, Term: 7, LogTerm: 6, Index: 40, Commit: 40,
			Entries: []raftpb.Entry{{Term: 7, Index: 41, Data: large}, {Term: 7, Index: 42, Data: []byte("small")}},
		}, 42},
		{raftpb.Message{Type: raftpb.MsgSnap, To: 3, From: 1, Term: 7, Snapshot: &raftpb.Snapshot{
			Data:     large,
			Metadata: raftpb.SnapshotMetadata{Index: 90, Term: 6, ConfState: raftpb.ConfState{Voters: []uint64{1, 2, 3}}},
		}}, 90},
		{raftpb.Message{Type: raftpb.MsgPreVote, To: 3, From: 1 << 63, Term: 8, LogTerm: 7, Index: 42}, 42},
		{raftpb.Message{Type: raftpb.MsgVote, To: 3, From: 1, Term: 8, Context: []byte("CampaignTransfer")}, 0},
	} {
		require.Equal(t, frameOf(t, c.sent), encode(c.sent))
		got, err := readMessage(bytes.NewReader(encode(c.sent)))
		require.NoError(t, err)
		require.Equal(t, c.sent, got)
		require.Equal(t, c.last, lastIndex(got))
	}
}

func TestReadMessage_RejectsMessagesOverTheLimits(t *testing.T) {
	for name, m := range map[string]raftpb.Message{
		"size":      {Entries: []raftpb.Entry{{Data: make([]byte, maxMessageBytes)}}},
		"entries":   {Entries: make([]raftpb.Entry, maxEntries+1)},
		"snapshot":  {Snapshot: &raftpb.Snapshot{Data: make([]byte, maxSnapshotBytes)}},
		"context":   {Context: make([]byte, maxContextBytes+1)},
		"responses": {Responses: []raftpb.Message{{}}},
	} {
		_, err := readMessage(bytes.NewReader(frameOf(t, m)))
		require.Error(t, err, name)
	}
}

func FuzzReadMessage(f *testing.F) {
	f.Add(frameOf(f, raftpb.Message{Type: raftpb.MsgApp, Index: 1, Entries: []raftpb.Entry{{Data: []byte("x")}}, Context: []byte("c")}))
	f.Add(frameOf(f, raftpb.Message{Type: raftpb.MsgSnap, Snapshot: &raftpb.Snapshot{Metadata: raftpb.SnapshotMetadata{Index: 9}}}))
	f.Add([]byte{0, 0, 0, 0, 0, 0, 0, 3, 0x3a, 0xff, 0x01})
	f.Add(bytes.Repeat([]byte{0xff}, 24))
	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := readMessage(bytes.NewReader(text))
		if err != nil {
			return
		}
		require.LessOrEqual(t, len(got.Context), maxContextBytes)
		require.LessOrEqual(t, len(got.Entries), maxEntries)
		require.Empty(t, got.Responses)
		lastIndex(got)
	})
}
