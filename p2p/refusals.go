package p2p

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/identity"
)

const (
	// refusalLogInterval rate-limits logging per reason. Refusals in between are only counted.
	refusalLogInterval = 10 * time.Second

	// refusalTTL is how long a refusal is reported after it was last received: twice the maximum redial backoff.
	refusalTTL = time.Minute

	// maxRefusals bounds how many peers' refusals are kept.
	maxRefusals = 64
)

// Refusals records failed handshakes, both those that this node refused and those that peers refused.
type Refusals struct {
	self      peer.ID
	connected func(peer.ID) bool
	changed   func()
	log       *slog.Logger

	mu           sync.Mutex
	counts       map[string]uint64
	lastLogged   map[string]time.Time
	byPeer       map[peer.ID]Refusal
	conflictAt   time.Time // last seen; see IdentityConflict
	conflictFrom netip.Addr
}

// Refusal is a peer's refusal to admit this node. Reason wraps [ErrTokenReplaced], from a peer that knows this node's
// token, or [ErrRevokedByPeer], from a member.
type Refusal struct {
	Peer   peer.ID
	Reason error
	At     time.Time
}

// Counts returns how many connections were not admitted, by reason: "identity_conflict",
// "revoked", "token_replaced", "revoked_by_peer", "auth_failed", "not_muster", "closed_by_peer", "no_hello", "too_many_connections", "deadline",
// "cancelled", "other".
func (r *Refusals) Counts() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.counts)
}

// ByPeers returns recent refusals of this node by peers, newest first.
func (r *Refusals) ByPeers() []Refusal {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []Refusal
	for id, refusal := range r.byPeer {
		// A refusal because of a token rotation does not expire, since the rotation is permanent.
		stale := time.Since(refusal.At) > refusalTTL && !errors.Is(refusal.Reason, ErrTokenReplaced)
		if stale || r.connected(id) {
			delete(r.byPeer, id)
			continue
		}
		out = append(out, refusal)
	}
	slices.SortFunc(out, func(a, b Refusal) int { return b.At.Compare(a.At) })
	return out
}

// IdentityConflict returns an error that wraps [identity.ErrConflict] if another live node with this node's key was
// recently seen, on the LAN or connecting. [Host.Changed] signals the start of a conflict, but not its end.
func (r *Refusals) IdentityConflict() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conflictAt.IsZero() || time.Since(r.conflictAt) > identity.ConflictTTL {
		return nil
	}
	return fmt.Errorf("%w: %s, seen at %s", identity.ErrConflict, r.self, r.conflictFrom)
}

// record counts a failed admission and logs it, rate-limited. remote is empty if the connection failed before TLS.
func (r *Refusals) record(remote peer.ID, addr multiaddr.Multiaddr, role admissionRole, err error) {
	reason := refusalReason(err)
	now := time.Now()
	r.mu.Lock()
	r.counts[reason]++
	count := r.counts[reason]
	last, before := r.lastLogged[reason]
	due := !before || now.Sub(last) >= refusalLogInterval
	if due {
		r.lastLogged[reason] = now
	}
	r.mu.Unlock()
	if due {
		level := slog.LevelWarn
		if reason == "cancelled" || reason == "no_hello" {
			level = slog.LevelDebug // a superseded dial, or a probe
		}
		r.log.Log(context.Background(), level, "peer not admitted", "peer", remote.String(), "addr", addr.String(),
			"dialled", role == roleDialer, "reason", reason, "total", count, "error", err)
	}
}

// recordByPeer records a credible peer's refusal of this node.
func (r *Refusals) recordByPeer(by peer.ID, reason error) {
	r.mu.Lock()
	before, known := r.byPeer[by]
	if known || len(r.byPeer) < maxRefusals {
		r.byPeer[by] = Refusal{Peer: by, Reason: fmt.Errorf("%s: %w", by, reason), At: time.Now()}
	}
	r.mu.Unlock()
	if !known || time.Since(before.At) > refusalTTL {
		r.changed()
	}
}

// reset forgets peers' refusals after this node's token has changed.
func (r *Refusals) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.byPeer)
}

func (r *Refusals) recordConflict(from netip.Addr) {
	first := r.IdentityConflict() == nil
	r.mu.Lock()
	r.conflictAt, r.conflictFrom = time.Now(), from
	r.mu.Unlock()
	if first {
		r.log.Error("identity conflict", "error", r.IdentityConflict())
		r.changed()
	}
}

func refusalReason(err error) string {
	switch {
	case errors.Is(err, identity.ErrConflict):
		return "identity_conflict"
	case errors.Is(err, identity.ErrRevoked):
		return "revoked"
	case errors.Is(err, ErrTokenReplaced):
		return "token_replaced"
	case errors.Is(err, ErrRevokedByPeer):
		return "revoked_by_peer"
	case errors.Is(err, ErrAuthFailed), errors.Is(err, errCallerNotUser):
		return "auth_failed"
	case errors.Is(err, ErrBadProtocol), errors.Is(err, identity.ErrInvalidID):
		return "not_muster"
	case errors.Is(err, errNoHello):
		return "no_hello"
	case errors.Is(err, ErrClosedByPeer):
		return "closed_by_peer"
	case errors.Is(err, errTooManyConns):
		return "too_many_connections"
	case errors.Is(err, context.DeadlineExceeded):
		return "deadline"
	case errors.Is(err, context.Canceled):
		return "cancelled"
	}
	return "other"
}
