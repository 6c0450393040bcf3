package site

import (
	"sync/atomic"

	"github.com/muster-edge/muster/roles"
)

// nodeTable is the part of a snapshot that is derived from facts and gossip. Its methods record that it was read, so
// only the [Watcher] that builds it may use its fields.
type nodeTable struct {
	byID     map[roles.NodeID]*nodeState
	etcdFull bool
	wasRead  *atomic.Bool // nil unless reads are tracked
}

func (t nodeTable) recordRead() {
	if t.wasRead != nil {
		t.wasRead.Store(true)
	}
}

func (t nodeTable) all() map[roles.NodeID]*nodeState {
	t.recordRead()
	return t.byID
}

// IsEtcdFull reports whether etcd rejects all writes because a member's database is full.
func (s *Snapshot) IsEtcdFull() bool {
	s.nodes.recordRead()
	return s.nodes.etcdFull
}

// Track returns a copy of the snapshot that sets readPeers when it is asked for anything that depends on a node's facts
// or liveness. The exported fields depend on neither.
func (s *Snapshot) Track(readPeers *atomic.Bool) *Snapshot {
	tracked := *s
	tracked.nodes.wasRead = readPeers
	return &tracked
}
