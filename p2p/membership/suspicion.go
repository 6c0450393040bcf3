package membership

import (
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
	"github.com/libp2p/go-libp2p/core/peer"
)

// suspicionTap learns memberlist's suspicions, which it does not expose, from the packets that it sends. memberlist
// gossips every suspicion and refutation that it has raised or accepted, within one GossipInterval. Received packets
// would also contain those that it rejects, and that their subject therefore never gets to refute.
type suspicionTap struct {
	*gossipTransport
	membership *Membership
}

// WriteToAddress implements [memberlist.NodeAwareTransport].
func (t suspicionTap) WriteToAddress(packet []byte, to memberlist.Address) (time.Time, error) {
	messages, _ := splitPacket(packet) // memberlist's own packets are well-formed
	for _, message := range messages {
		if len(message) > 0 && (message[0] == typeSuspect || message[0] == typeAlive) {
			t.membership.recordSuspicion(message)
		}
	}
	return t.gossipTransport.WriteToAddress(packet, to)
}

// recordSuspicion applies a suspect or alive message. Packets are sent concurrently, so it orders them as SWIM does: by
// incarnation, within which a suspicion wins.
func (m *Membership) recordSuspicion(message []byte) {
	var subject struct {
		Incarnation uint32
		Node        string
	}
	if codec.NewDecoderBytes(message[1:], &codec.MsgpackHandle{}).Decode(&subject) != nil {
		return
	}
	id, err := peer.Decode(subject.Node)
	if err != nil {
		return
	}
	suspected := message[0] == typeSuspect

	m.mu.Lock()
	defer m.mu.Unlock()
	member, known := m.members[id]
	isNewer := subject.Incarnation > member.incarnation || (suspected && subject.Incarnation == member.incarnation)
	if !known || member.Status != Alive || !isNewer {
		return
	}
	if member.Suspected != suspected {
		m.changed.Notify()
	}
	member.Suspected = suspected
	member.incarnation = subject.Incarnation
	m.members[id] = member
}
