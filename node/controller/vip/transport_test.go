package vip

import (
	"bytes"
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
	lease "github.com/muster-edge/muster/roles/vip"
)

func TestMessage_HasDocumentedEncoding(t *testing.T) {
	var encoded bytes.Buffer
	require.NoError(t, binary.Write(&encoded, binary.BigEndian, lease.Message{
		Kind: lease.Request, Version: 5, Round: 6, Claim: 7, Holding: true, Granted: true,
		Fitness: lease.Fitness{Reach: lease.ReachRouter, Service: lease.ServiceApplications, Leaving: true},
	}))
	require.Equal(t, []byte{
		2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 7, 1, 0, 1, 3, 2, 1,
	}, encoded.Bytes())
}

// No messages of one peer give a node the lease unless they answer its own requests.
func FuzzMessage(f *testing.F) {
	f.Add(bytes.Repeat([]byte{4, 1}, 31))
	f.Fuzz(func(t *testing.T, stream []byte) {
		now, masters := time.Now(), []roles.NodeID{"a", "b", "c"}
		node := lease.NewNode(now, "a", func() uint64 { return uint64(time.Now().UnixNano()) })
		node.Configure(now, lease.Config{VIP: roles.VIP{Voters: masters}, Version: 1, Candidates: masters}, lease.Fitness{})
		var m lease.Message
		for r := bytes.NewReader(stream); binary.Read(r, binary.BigEndian, &m) == nil; now = now.Add(time.Second) {
			node.Receive(now, "b", m)
			require.False(t, node.Lease().IsHeld())
		}
	})
}
