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
	// maxStateSizeForEnrol is how large the ledger may be for a newcomer to be let in, in bytes, and maxMembers how many
	// members the site may have: whoever has the token can enrol any number. The site has to go on deciding, and every
	// node looks for every member.
	maxStateSizeForEnrol = decisions.MaxStateSize / 2
	maxMembers           = 2 * p2p.MaxMembers

	maxInFlightEnrols        = 64
	maxInFlightEnrolsPerPeer = maxInFlightEnrols / 2
	// minEnrolInterval is the least time between two enrolments of one newcomer.
	minEnrolInterval = time.Second
	// maxTrackedJoiners bounds the memory of who asked when.
	maxTrackedJoiners = 1024
)

// enroller lets nodes into the site.
type enroller struct {
	*local
	raftNode *raftNode
	follower *followClient
	merger   *merger
	limiter  *enrolLimiter
	batcher  *enrolBatcher
}

// Enrol writes this node's own Member record, for founders, who are members before they have one, and after a change of
// hostname or static role. Errors as [Ledger.Propose]'s.
func (e *enroller) Enrol(ctx context.Context, r EnrolmentRequest) error {
	signed, err := signEnrolment(e.cfg.Identity, r)
	if err != nil {
		return fmt.Errorf("enrol: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, e.cfg.Timing.ProposeTimeout)
	defer cancel()
	id := e.self()
	_, err = e.enrol(ctx, id, r, enrolRequest{Version: 1, Signed: signed}).result(id)
	return err
}

// serveEnrol answers a newcomer, or a member.
func (e *enroller) serveEnrol(ctx context.Context, s network.Stream) error {
	b, err := wire.ReadBlock(bufio.NewReader(s), maxEnrolSize)
	if err != nil {
		return err
	}
	from := s.Conn().RemotePeer()
	done, err := e.limiter.acquire(from, IsMember(e.View(), from), time.Now())
	if err != nil {
		return wire.WriteMessage(s, enrolResponse{Version: 1, RetryReason: err.Error()})
	}
	defer done()
	return wire.WriteMessage(s, e.handleEnrol(ctx, from, b))
}

// handleEnrol handles the message of a newcomer, or one that a member passed on.
func (e *enroller) handleEnrol(ctx context.Context, from peer.ID, b []byte) enrolResponse {
	var m enrolRequest
	if err := json.Unmarshal(b, &m); err != nil {
		return enrolResponse{Version: 1, Refused: fmt.Sprintf("the message: %v", err)}
	}
	id, r, err := m.Signed.verify()
	if err != nil {
		return enrolResponse{Version: 1, Refused: fmt.Sprintf("the request: %v", err)}
	}
	if !IsMember(e.View(), from) {
		if id != from {
			return enrolResponse{Version: 1, Refused: "a newcomer asks for itself only"}
		}
		var ok bool
		if m.Epoch, ok = e.tokenEpoch(from); !ok {
			return enrolResponse{Version: 1, Refused: "this token was replaced"}
		}
	}
	return e.enrol(ctx, id, r, m)
}

// tokenEpoch returns by which of the site's tokens a newcomer is connected; false for a former one.
func (e *enroller) tokenEpoch(id peer.ID) (epoch uint64, ok bool) {
	for _, p := range e.cfg.Host.Peers() {
		if p.ID == id {
			return p.Epoch, !p.UsesPreviousToken
		}
	}
	return 0, true // it left; the answer will not reach it
}

func (e *enroller) enrol(ctx context.Context, id peer.ID, r EnrolmentRequest, m enrolRequest) enrolResponse {
	formerSite := ""
	if m.Merge != nil {
		formerSite = m.Merge.Site
	}
	if e.View().IndexOf(roles.KeyMerge) > 0 && !IsMember(e.View(), id) {
		return enrolResponse{Version: 1, RetryReason: "this site has ended, and its machines join another one"}
	}
	if e.cfg.Admit != nil && !IsMember(e.View(), id) {
		if err := e.cfg.Admit(id, r, formerSite); err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
	}
	last := enrolResponse{Version: 1, RetryReason: "no coordinator: too few masters are reachable"}
	for {
		changed := e.Changed()
		if e.raftNode.IsCoordinator() {
			resp := e.admit(ctx, id, r, m.Signed, m.Epoch)
			if admitted := resp.Index > 0; admitted && m.Merge != nil {
				if err := e.merger.recordMerge(ctx, *m.Merge); err != nil {
					return enrolResponse{Version: 1, RetryReason: err.Error()}
				}
			}
			return resp
		}
		if c, ok := e.follower.Coordinator(); ok && c != e.self() {
			if last = e.forward(ctx, c, m); last.RetryReason == "" {
				return last
			}
		}
		select {
		case <-ctx.Done():
			return last
		case <-changed:
		case <-time.After(e.cfg.Timing.FollowRetryInterval):
		}
		if process.Sleep(ctx, 50*time.Millisecond) != nil {
			return last
		}
	}
}

// forward hands an enrolment to the coordinator. It gives up on one that was lost
// in the middle, long before its connection does: by then there is another.
func (e *enroller) forward(ctx context.Context, coordinator peer.ID, m enrolRequest) enrolResponse {
	ctx, cancel := context.WithTimeout(ctx, e.cfg.Timing.ProposeAttemptTimeout)
	defer cancel()
	var resp enrolResponse
	if err := call(ctx, e.cfg.Host, coordinator, protocolEnrol, m, &resp); err != nil {
		return enrolResponse{Version: 1, RetryReason: err.Error()}
	}
	return resp
}

// admit writes the Member record, on the coordinator.
func (e *enroller) admit(
	ctx context.Context, id peer.ID, r EnrolmentRequest, signed signedRequest, epoch uint64,
) enrolResponse {
	key := roles.MemberKey(nodeID(id))
	for {
		v := e.View()
		if roles.IsRevoked(v, nodeID(id)) {
			return enrolResponse{Version: 1, Refused: "this identity was revoked"}
		}
		if reason := enrolLimitReason(v, e.replica.Size()); reason != "" && !IsMember(v, id) {
			return enrolResponse{Version: 1, Refused: reason}
		}
		// Whom it asked may not have heard of the rotation yet.
		if current := roles.EnrolmentEpoch(v); epoch < current && !IsMember(v, id) {
			return enrolResponse{
				Version: 1,
				Refused: fmt.Sprintf("this token was replaced: newcomers need that of enrolment epoch %d", current),
			}
		}
		old, _, err := roles.Read[roles.MemberRecord](v, key)
		if err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
		request, err := json.Marshal(signed)
		if err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
		if len(request) > roles.MaxJoinRequestSize { // refused here, not with those who are let in beside it
			return enrolResponse{
				Version: 1,
				Refused: fmt.Sprintf("the request has %d bytes, more than %d", len(request), roles.MaxJoinRequestSize),
			}
		}
		if IsMember(v, id) {
			epoch = old.Value.EnrolmentEpoch
		}
		next := old
		next.Value = r.memberRecord(nodeID(id))
		next.Value.EnrolmentEpoch, next.Value.Request = epoch, request
		if old.Index > 0 && sameMember(old.Value, next.Value) {
			return enrolResponse{Version: 1, Site: e.site, Index: old.Index}
		}
		value, err := next.Encode()
		if err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
		txn := decisions.Txn{}.If(key, old.Index).Set(key, value)
		if old.Index == 0 && roles.IsAutoApproved(v, nodeID(id)) {
			approval, err := roles.EncodeRecord(roles.Approval{})
			if err != nil {
				return enrolResponse{Version: 1, Refused: err.Error()}
			}
			txn = txn.Set(roles.ApprovalKey(nodeID(id)), approval)
		}
		index, err := e.batcher.submit(ctx, id, txn)
		switch refused, isRefused := errors.AsType[*RefusedError](err); {
		case err == nil:
			return enrolResponse{Version: 1, Site: e.site, Index: index}
		case isRefused:
			if !e.raftNode.IsCoordinator() {
				return enrolResponse{Version: 1, RetryReason: "the coordinator has just changed"}
			}
			return enrolResponse{Version: 1, Refused: refused.Reason}
		case !errors.Is(err, ErrConflict):
			return enrolResponse{Version: 1, RetryReason: err.Error()}
		}
	}
}

// enrolLimitReason says why a site lets nobody in any more; "" while it does.
func enrolLimitReason(v decisions.View, size int) string {
	const advice = "`muster node revoke` those that are not yours, which replaces the token, too"
	if size > maxStateSizeForEnrol {
		return fmt.Sprintf("the site's ledger has %d bytes, and lets nobody in beyond %d: %s", size, maxStateSizeForEnrol, advice)
	}
	members := slices.DeleteFunc(v.List(roles.PrefixMember), func(e roles.Entry) bool {
		return roles.IsRemoved(v, e.Node()) // its record stays
	})
	if len(members) >= maxMembers {
		return fmt.Sprintf("the site has %d members, and lets nobody else in: %s", len(members), advice)
	}
	return ""
}

// sameMember says whether a request changes nothing: a newcomer that did not hear the answer asks again.
func sameMember(a, b roles.MemberRecord) bool {
	return a.Member == b.Member && a.Hardware == b.Hardware && a.EnrolmentEpoch == b.EnrolmentEpoch
}

// enrolLimiter keeps newcomers, of whom there may be any number, from filling the coordinator's hands.
type enrolLimiter struct {
	inFlight *p2p.Limiter

	mu          sync.Mutex
	lastRequest map[peer.ID]time.Time
}

func newEnrolLimiter() *enrolLimiter {
	inFlight := p2p.NewLimiter(maxInFlightEnrols, maxInFlightEnrolsPerPeer)
	return &enrolLimiter{inFlight: inFlight, lastRequest: map[peer.ID]time.Time{}}
}

func (e *enrolLimiter) acquire(id peer.ID, member bool, current time.Time) (done func(), err error) {
	release, ok := e.inFlight.Acquire(id)
	if !ok {
		return nil, errors.New("too many nodes enrol at once")
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if !member { // a member also passes on what others ask
		if last, ok := e.lastRequest[id]; ok && current.Sub(last) < minEnrolInterval {
			release()
			return nil, fmt.Errorf("asked again within %v", minEnrolInterval)
		}
		if len(e.lastRequest) >= maxTrackedJoiners {
			clear(e.lastRequest) // forgetting costs no more than an early answer
		}
		e.lastRequest[id] = current
	}
	return release, nil
}
