package ledger

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

const (
	// maxEnrolledState is how large the ledger may be for a newcomer to be let in, in bytes, and maxEnrolled how many
	// members the site may have: whoever has the token can enrol any number. The site has to go on deciding, and every
	// node looks for every member.
	maxEnrolledState = decisions.MaxStateSize / 2
	maxEnrolled      = 2 * p2p.MaxMembers

	maxEnrolsInHand = 64
	maxEnrolsOfPeer = maxEnrolsInHand / 2
	// enrolPause is the least time between two enrolments of one newcomer.
	enrolPause = time.Second
	// enrolRemembered bounds the memory of who asked when.
	enrolRemembered = 1024
)

// gate lets nodes into the site.
type gate struct {
	*local
	seat     *seat
	follow   *followClient
	ending   *ending
	limit    *enrolLimit
	together *admissions
}

// Enrol writes this node's own Member record, for founders, who are members before they have one, and after a change of
// hostname or static role. Errors as [Ledger.Propose]'s.
func (g *gate) Enrol(ctx context.Context, r EnrolmentRequest) error {
	signed, err := signEnrolment(g.cfg.Identity, r)
	if err != nil {
		return fmt.Errorf("enrol: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Timing.ProposeGiveUp)
	defer cancel()
	id := g.self()
	_, err = g.enrol(ctx, id, r, enrolMessage{Version: 1, Signed: signed}).result(id)
	return err
}

// serveEnrol answers a newcomer, or a member.
func (g *gate) serveEnrol(ctx context.Context, s network.Stream) error {
	b, err := wire.ReadBlock(bufio.NewReader(s), maxEnrolSize)
	if err != nil {
		return err
	}
	from := s.Conn().RemotePeer()
	leave, err := g.limit.enter(from, IsMember(g.View(), from), time.Now())
	if err != nil {
		return wire.WriteMessage(s, enrolAnswer{Version: 1, Later: err.Error()})
	}
	defer leave()
	return wire.WriteMessage(s, g.answerEnrol(ctx, from, b))
}

// answerEnrol handles the message of a newcomer, or one that a member passed on.
func (g *gate) answerEnrol(ctx context.Context, from peer.ID, b []byte) enrolAnswer {
	var m enrolMessage
	if err := json.Unmarshal(b, &m); err != nil {
		return enrolAnswer{Version: 1, Refused: fmt.Sprintf("the message: %v", err)}
	}
	id, r, err := m.Signed.open()
	if err != nil {
		return enrolAnswer{Version: 1, Refused: fmt.Sprintf("the request: %v", err)}
	}
	if !IsMember(g.View(), from) {
		if id != from {
			return enrolAnswer{Version: 1, Refused: "a newcomer asks for itself only"}
		}
		var ok bool
		if m.Epoch, ok = g.admittedBy(from); !ok {
			return enrolAnswer{Version: 1, Refused: "this token was replaced"}
		}
	}
	return g.enrol(ctx, id, r, m)
}

// admittedBy returns by which of the site's tokens a newcomer is connected; false for a former one.
func (g *gate) admittedBy(id peer.ID) (epoch uint64, ok bool) {
	for _, p := range g.cfg.Host.Peers() {
		if p.ID == id {
			return p.Epoch, !p.Former
		}
	}
	return 0, true // it left; the answer will not reach it
}

func (g *gate) enrol(ctx context.Context, id peer.ID, r EnrolmentRequest, m enrolMessage) enrolAnswer {
	left := ""
	if m.End != nil {
		left = m.End.Site
	}
	if g.View().IndexOf(roles.KeyEnd) > 0 && !IsMember(g.View(), id) {
		return enrolAnswer{Version: 1, Later: "this site has ended, and its machines join another one"}
	}
	if g.cfg.Admit != nil && !IsMember(g.View(), id) {
		if err := g.cfg.Admit(id, r, left); err != nil {
			return enrolAnswer{Version: 1, Refused: err.Error()}
		}
	}
	last := enrolAnswer{Version: 1, Later: "no coordinator: too few masters are reachable"}
	for {
		changed := g.Changed()
		if g.seat.IsCoordinator() {
			answer := g.admit(ctx, id, r, m.Signed, m.Epoch)
			if admitted := answer.Index > 0; admitted && m.End != nil {
				if err := g.ending.keepEnd(ctx, *m.End); err != nil {
					return enrolAnswer{Version: 1, Later: err.Error()}
				}
			}
			return answer
		}
		if c, ok := g.follow.Coordinator(); ok && c != g.self() {
			if last = g.passOn(ctx, c, m); last.Later == "" {
				return last
			}
		}
		select {
		case <-ctx.Done():
			return last
		case <-changed:
		case <-time.After(g.cfg.Timing.FollowRetry):
		}
		if process.Sleep(ctx, 50*time.Millisecond) != nil {
			return last
		}
	}
}

// passOn hands an enrolment to the coordinator. It gives up on one that was lost
// in the middle, long before its connection does: by then there is another.
func (g *gate) passOn(ctx context.Context, coordinator peer.ID, m enrolMessage) enrolAnswer {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Timing.ProposeAttempt)
	defer cancel()
	var a enrolAnswer
	if err := call(ctx, g.cfg.Host, coordinator, protocolEnrol, m, &a); err != nil {
		return enrolAnswer{Version: 1, Later: err.Error()}
	}
	return a
}

// admit writes the Member record, on the coordinator.
func (g *gate) admit(
	ctx context.Context, id peer.ID, r EnrolmentRequest, signed signedRequest, epoch uint64,
) enrolAnswer {
	key := roles.MemberKey(nodeID(id))
	for {
		v := g.View()
		if roles.IsRevoked(v, nodeID(id)) {
			return enrolAnswer{Version: 1, Refused: "this identity was revoked"}
		}
		if why := full(v, g.copy.Size()); why != "" && !IsMember(v, id) {
			return enrolAnswer{Version: 1, Refused: why}
		}
		// Whom it asked may not have heard of the rotation yet.
		if now := roles.EnrolmentEpoch(v); epoch < now && !IsMember(v, id) {
			return enrolAnswer{
				Version: 1,
				Refused: fmt.Sprintf("this token was replaced: newcomers need that of enrolment epoch %d", now),
			}
		}
		old, _, err := roles.Read[roles.MemberRecord](v, key)
		if err != nil {
			return enrolAnswer{Version: 1, Refused: err.Error()}
		}
		request, err := json.Marshal(signed)
		if err != nil {
			return enrolAnswer{Version: 1, Refused: err.Error()}
		}
		if len(request) > roles.MaxRequest { // refused here, not with those who are let in beside it
			return enrolAnswer{
				Version: 1,
				Refused: fmt.Sprintf("the request has %d bytes, more than %d", len(request), roles.MaxRequest),
			}
		}
		if IsMember(v, id) {
			epoch = old.Value.EnrolmentEpoch
		}
		next := old
		next.Value = r.member(nodeID(id))
		next.Value.EnrolmentEpoch, next.Value.Request = epoch, request
		if old.Index > 0 && sameMember(old.Value, next.Value) {
			return enrolAnswer{Version: 1, Site: g.site, Index: old.Index}
		}
		value, err := next.Encode()
		if err != nil {
			return enrolAnswer{Version: 1, Refused: err.Error()}
		}
		txn := decisions.Txn{}.If(key, old.Index).Set(key, value)
		if old.Index == 0 && roles.ApprovedOnEnrolment(v, nodeID(id)) {
			approval, err := roles.EncodeRecord(roles.Approval{})
			if err != nil {
				return enrolAnswer{Version: 1, Refused: err.Error()}
			}
			txn = txn.Set(roles.ApprovalKey(nodeID(id)), approval)
		}
		index, err := g.together.letIn(ctx, id, txn)
		var refused *RefusedError
		switch {
		case err == nil:
			return enrolAnswer{Version: 1, Site: g.site, Index: index}
		case errors.As(err, &refused):
			if !g.seat.IsCoordinator() {
				return enrolAnswer{Version: 1, Later: "the coordinator has just changed"}
			}
			return enrolAnswer{Version: 1, Refused: refused.Reason}
		case !errors.Is(err, ErrConflict):
			return enrolAnswer{Version: 1, Later: err.Error()}
		}
	}
}

// full says why a site lets nobody in any more; "" while it does.
func full(v decisions.View, size int) string {
	const advice = "`muster node revoke` those that are not yours, which replaces the token, too"
	if size > maxEnrolledState {
		return fmt.Sprintf("the site's ledger has %d bytes, and lets nobody in beyond %d: %s", size, maxEnrolledState, advice)
	}
	members := slices.DeleteFunc(v.List(roles.PrefixMember), func(e roles.Entry) bool {
		return roles.IsRemoved(v, e.Node()) // its record stays
	})
	if len(members) >= maxEnrolled {
		return fmt.Sprintf("the site has %d members, and lets nobody else in: %s", len(members), advice)
	}
	return ""
}

// sameMember says whether a request changes nothing: a newcomer that did not hear the answer asks again.
func sameMember(a, b roles.MemberRecord) bool {
	return a.Member == b.Member && a.Hardware == b.Hardware && a.EnrolmentEpoch == b.EnrolmentEpoch
}

// enrolLimit keeps newcomers, of whom there may be any number, from filling the coordinator's hands.
type enrolLimit struct {
	limiter *p2p.Limiter

	mu   sync.Mutex
	last map[peer.ID]time.Time
}

func newEnrolLimit() *enrolLimit {
	return &enrolLimit{limiter: p2p.NewLimiter(maxEnrolsInHand, maxEnrolsOfPeer), last: map[peer.ID]time.Time{}}
}

func (e *enrolLimit) enter(id peer.ID, member bool, now time.Time) (leave func(), err error) {
	release, ok := e.limiter.Acquire(id)
	if !ok {
		return nil, errors.New("too many nodes enrol at once")
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if !member { // a member also passes on what others ask
		if last, ok := e.last[id]; ok && now.Sub(last) < enrolPause {
			release()
			return nil, fmt.Errorf("asked again within %v", enrolPause)
		}
		if len(e.last) >= enrolRemembered {
			clear(e.last) // forgetting costs no more than an early answer
		}
		e.last[id] = now
	}
	return release, nil
}
