package thirdmember

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/membershippb"
	"go.etcd.io/etcd/pkg/v3/pbutil"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// Limits on a received message. Etcd batches entries up to 1 MiB, and sends a larger entry alone. An entry holds one
// request: at most 1.5 MiB by default, and etcd advises against allowing more than 10 MiB.
const (
	maxMessageBytes  = 16 << 20
	maxEntries       = 1 << 18 // more than fit into a batch
	maxSnapshotBytes = 2 << 20 // membership only: the database follows the message
	maxContextBytes  = 256     // etcd's have 8 or 16
)

// encode returns a message as it appears in a stream: prefixed with its length.
func encode(m raftpb.Message) []byte {
	body := pbutil.MustMarshal(&m)
	return append(binary.BigEndian.AppendUint64(nil, uint64(len(body))), body...)
}

// nameProposal returns the proposal that sets a member's name. Etcd considers a member without a name not started, and
// adds no other member until it has one.
func nameProposal(member uint64, name string) raftpb.Message {
	request := &etcdserverpb.InternalRaftRequest{
		Header: &etcdserverpb.RequestHeader{}, // no request ID: nothing waits for the result
		ClusterMemberAttrSet: &membershippb.ClusterMemberAttrSetRequest{
			Member_ID:        member,
			MemberAttributes: &membershippb.Attributes{Name: name},
		},
	}
	return raftpb.Message{Type: raftpb.MsgProp, Entries: []raftpb.Entry{{Data: pbutil.MustMarshal(request)}}}
}

// lastIndex returns the index of the last entry that a MsgApp or MsgSnap covers.
func lastIndex(m raftpb.Message) uint64 {
	if m.Type == raftpb.MsgSnap && m.Snapshot != nil {
		return m.Snapshot.Metadata.Index
	}
	return m.Index + uint64(len(m.Entries))
}

// readMessage reads the next message of a stream.
func readMessage(in io.Reader) (raftpb.Message, error) {
	var length uint64
	if err := binary.Read(in, binary.BigEndian, &length); err != nil {
		return raftpb.Message{}, err
	}
	return decode(in, length)
}

// decode reads a message of length bytes.
func decode(in io.Reader, length uint64) (m raftpb.Message, err error) {
	if length > maxMessageBytes {
		return m, fmt.Errorf("message of %d bytes is too large", length)
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(in, body); err != nil {
		return m, err
	}
	if err := checkLimits(body); err != nil {
		return m, err
	}
	err = m.Unmarshal(body)
	return m, err
}

// checkLimits rejects an encoded message that would be expensive to unmarshal. The generated code limits neither
// repeated fields nor recursion, so nested responses could overflow the stack.
func checkLimits(body []byte) error {
	const entriesField, snapshotField, contextField, responsesField = 7, 9, 12, 14 // of raftpb.Message
	var entries, snapshotBytes, contextBytes int
	for len(body) > 0 {
		field, _, size := protowire.ConsumeField(body)
		if size < 0 {
			return protowire.ParseError(size)
		}
		body = body[size:]
		switch field {
		case entriesField:
			entries++
		case snapshotField:
			snapshotBytes += size
		case contextField:
			contextBytes += size
		case responsesField:
			return errors.New("message has responses, which Raft never sends to a peer")
		}
	}
	if entries > maxEntries || snapshotBytes > maxSnapshotBytes || contextBytes > maxContextBytes {
		return fmt.Errorf("message is too large: %d entries, %d bytes of snapshot, %d bytes of context",
			entries, snapshotBytes, contextBytes)
	}
	return nil
}
