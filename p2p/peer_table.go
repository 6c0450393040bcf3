package p2p

import (
	"cmp"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

// peerTable tracks connected peers and the info exchanged with each. It includes users, but neither lists them nor
// pushes info to them.
type peerTable struct {
	host *Host

	mu    sync.Mutex
	local infoMessage
	peers map[peer.ID]*peerState
}

type peerState struct {
	connID   string      // ID of the newest connection
	epoch    uint64      // of the token that admitted the peer
	info     infoMessage // the peer's latest info
	ackedSeq uint64      // latest sequence of our info that the peer has
	pushing  bool        // pushLoop is running
}

// list returns the connected nodes, sorted by ID.
func (t *peerTable) list() []Peer {
	t.mu.Lock()
	out := make([]Peer, 0, len(t.peers))
	for id, p := range t.peers {
		if p.epoch == userEpoch {
			continue
		}
		out = append(out, Peer{ID: id, Info: p.info.PeerInfo, Epoch: p.epoch, UsesPreviousToken: p.epoch == previousTokenEpoch})
	}
	t.mu.Unlock()
	for i := range out {
		out[i].Status = t.host.statusOf(out[i].ID)
		out[i].UsesPreviousToken = out[i].UsesPreviousToken && out[i].Status != identity.StatusMember
		out[i].IsBootstrap = t.host.credentials.isBootstrapPeer(out[i].ID)
	}
	slices.SortFunc(out, func(a, b Peer) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// epochOf returns the epoch of the token that admitted p, or 0 if p is not connected.
func (t *peerTable) epochOf(p peer.ID) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if state := t.peers[p]; state != nil {
		return state.epoch
	}
	return 0
}

// revokedUsers returns the peers that connected as users and no longer have that status.
func (t *peerTable) revokedUsers() (out []peer.ID) {
	t.mu.Lock()
	for id, p := range t.peers {
		if p.epoch == userEpoch {
			out = append(out, id)
		}
	}
	t.mu.Unlock()
	return slices.DeleteFunc(out, func(id peer.ID) bool { return t.host.statusOf(id) == identity.StatusUser })
}

// isSameSite reports whether a peer has this node's site and generation.
func (t *peerTable) isSameSite(p peer.ID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	state := t.peers[p]
	return state != nil && state.info.PeerInfo == t.local.PeerInfo
}

// rotate replaces the tokens under the lock, so that no connection is checked concurrently. It returns the old tokens.
func (t *peerTable) rotate(n token.Networks) token.Networks {
	t.mu.Lock()
	defer t.mu.Unlock()
	before, bootstrapped := t.host.credentials.replace(n)
	for _, p := range bootstrapped {
		if state := t.peers[p]; state != nil {
			state.epoch = previousTokenEpoch
		}
	}
	return before
}

// refresh recomputes a peer's state from its connections. It is called for every connection event and is
// level-triggered, so the order of events does not matter.
func (t *peerTable) refresh(p peer.ID) {
	t.mu.Lock()
	// Read the connections under the lock, so that a stale list cannot overwrite a newer one.
	changed := t.refreshLocked(p, t.host.inner.Network().ConnsToPeer(p))
	state := t.peers[p]
	late := state != nil && state.epoch != t.host.credentials.current().Epoch && state.epoch < userEpoch
	t.mu.Unlock()
	if late && t.host.statusOf(p) != identity.StatusMember {
		t.host.Disconnect(p) // its handshake began before the token was rotated
		return
	}
	if changed {
		t.host.changed.Notify()
	}
}

func (t *peerTable) refreshLocked(p peer.ID, conns []network.Conn) (changed bool) {
	state, known := t.peers[p]
	var newest network.Conn
	for _, c := range conns {
		if !c.IsClosed() && (newest == nil || c.Stat().Opened.After(newest.Stat().Opened)) {
			newest = c
		}
	}
	if newest == nil {
		delete(t.peers, p)
		return known
	}
	if known && state.connID == newest.ID() {
		return false
	}
	var admitted *admittedConn
	if !newest.As(&admitted) {
		return false // unreachable: every connection passes the gate
	}
	if !known {
		state = &peerState{info: admitted.remoteInfo, ackedSeq: admitted.sentSeq}
		t.peers[p] = state
	} else {
		if admitted.remoteInfo.isNewerThan(state.info) {
			if admitted.remoteInfo.Instance != state.info.Instance {
				state.ackedSeq = 0 // the peer restarted
			}
			state.info = admitted.remoteInfo
		}
		state.ackedSeq = max(state.ackedSeq, admitted.sentSeq)
	}
	state.connID, state.epoch = newest.ID(), admitted.epoch
	t.startPushLocked(p, state)
	return true
}
