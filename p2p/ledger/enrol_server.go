package ledger

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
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
	// Enrolment stops at maxStateSizeForEnrol bytes of ledger state or at maxMembers members, because with
	// p2p.join open or lan, a token holder can enrol any number of identities. The site must remain able to commit,
	// and every node tries to discover every member.
	maxStateSizeForEnrol = decisions.MaxStateSize / 2
	maxMembers           = 2 * p2p.MaxMembers

	maxInFlightEnrols        = 64
	maxInFlightEnrolsPerPeer = maxInFlightEnrols / 2
	// maxInFlightJoiners is how many joining nodes a member serves at once. Each new member fetches the ledger and all
	// facts from the masters, which must keep enough CPU for Raft.
	maxInFlightJoiners = 8
	// minEnrolInterval is the minimum time between two requests of one joining node.
	minEnrolInterval = time.Second
	// maxTrackedJoiners limits the size of the rate limiter's table.
	maxTrackedJoiners = 1024
)

// enroller admits nodes to the site.
type enroller struct {
	*local
	raftNode *raftNode
	follower *followClient
	merger   *merger
	limiter  *enrolLimiter
	batcher  *enrolBatcher
	link     *linkVerifier
}

// Enrol writes this node's own member record. A site's initial nodes call it because bootstrap makes them members
// without writing their records. Other nodes call it after their hostname or static role changes. It returns the errors
// of [Ledger.Propose].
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

// serveEnrol serves an enrolment stream from a joining node or a member.
func (e *enroller) serveEnrol(ctx context.Context, s network.Stream) error {
	b, err := wire.ReadBlock(bufio.NewReader(s), maxEnrolSize)
	if err != nil {
		return err
	}
	from := s.Conn().RemotePeer()
	done, err := e.limiter.acquire(from, IsMember(e.View(), from), time.Now())
	if busy, ok := errors.AsType[*BusyError](err); ok {
		return wire.WriteMessage(s, enrolResponse{Version: 1, RetryAfter: int(busy.RetryAfter / time.Second)})
	}
	if err != nil {
		return wire.WriteMessage(s, enrolResponse{Version: 1, RetryReason: err.Error()})
	}
	defer done()
	return wire.WriteMessage(s, e.handleEnrol(ctx, from, p2p.SourceOf(s.Conn().RemoteMultiaddr()), b))
}

// handleEnrol handles a joining node's request, sent directly or forwarded by a member.
func (e *enroller) handleEnrol(ctx context.Context, from peer.ID, source netip.Addr, b []byte) enrolResponse {
	var m enrolRequest
	if err := json.Unmarshal(b, &m); err != nil {
		return enrolResponse{Version: 1, Refused: fmt.Sprintf("malformed message: %v", err)}
	}
	id, r, err := m.Signed.verify()
	if err != nil {
		return enrolResponse{Version: 1, Refused: fmt.Sprintf("invalid enrolment request: %v", err)}
	}
	v := e.View()
	if IsMember(v, from) {
		m.OnLink = m.OnLink && slices.Contains(Masters(v), from)
		return e.enrol(ctx, id, r, m)
	}
	if id != from {
		return enrolResponse{Version: 1, Refused: "a joining node may only enrol itself"}
	}
	var ok bool
	if m.Epoch, ok = e.tokenEpoch(from); !ok && !roles.MayUseReplacedToken(v, nodeID(id)) {
		return enrolResponse{Version: 1, Refused: "the token has been rotated"}
	}
	isMaster := slices.Contains(Masters(v), e.self())
	m.OnLink, m.LinkProofs = isMaster && e.link.verify(id, m.LinkProofs), nil
	// A node without a replica cannot decide. A stale one only delays the joining node until it retries.
	hasLeft := roles.HasLeft(v, nodeID(id)) // the coordinator gives the reason
	if v.Index() == 0 || hasLeft || roles.Admit(v, nodeID(id), m.OnLink) != roles.NotAdmitted {
		return e.enrol(ctx, id, r, m)
	}
	resp := enrolResponse{Version: 1, Pending: true}
	if isMaster && !m.OnLink {
		err := e.cfg.Host.SendOnLink(e.link.challenge(id))
		if resp.Challenged = err == nil; err != nil {
			e.cfg.Log.Debug("failed to send link challenge", "error", err)
		}
	}
	e.cfg.Host.Pending().Record(p2p.PendingMachine{
		ID: id, Source: source, OnLink: m.OnLink, Hostname: r.Hostname, Serial: r.Serial, MACs: r.MACs,
	})
	return resp
}

// tokenEpoch returns the enrolment epoch of the token that a peer authenticated with. ok is false for a rotated token.
func (e *enroller) tokenEpoch(id peer.ID) (epoch uint64, ok bool) {
	for _, p := range e.cfg.Host.Peers() {
		switch {
		case p.ID != id:
		case p.UsesPreviousToken:
			return 0, false
		default:
			return p.Epoch, true
		}
	}
	return 0, true // the peer has disconnected and will get no response
}

func (e *enroller) enrol(ctx context.Context, id peer.ID, r EnrolmentRequest, m enrolRequest) enrolResponse {
	if e.View().IndexOf(roles.KeyMerge) > 0 && !IsMember(e.View(), id) {
		return enrolResponse{Version: 1, RetryReason: "this site is merging into another site"}
	}
	_, approved := e.View().Get(roles.ApprovalKey(nodeID(id)))
	if exempt := approved || m.Merge != nil || IsMember(e.View(), id); !exempt && e.cfg.CheckJoin != nil {
		if err := e.cfg.CheckJoin(); err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
	}
	last := enrolResponse{Version: 1, RetryReason: "no coordinator: too few masters are reachable"}
	for {
		changed := e.Changed()
		if e.raftNode.IsCoordinator() {
			resp := e.admit(ctx, id, r, m)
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

// forward sends an enrolment to the coordinator. If the coordinator fails mid-request, forward times out long before
// the connection would, but late enough for a new coordinator to have been elected.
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
func (e *enroller) admit(ctx context.Context, id peer.ID, r EnrolmentRequest, m enrolRequest) enrolResponse {
	key := roles.MemberKey(nodeID(id))
	for {
		v := e.View()
		if roles.IsRevoked(v, nodeID(id)) {
			return enrolResponse{Version: 1, Refused: "this node's identity has been revoked"}
		}
		if reason := enrolLimitReason(v, e.replica.Size()); reason != "" && !IsMember(v, id) {
			return enrolResponse{Version: 1, Refused: reason}
		}
		epoch := m.Epoch
		if roles.MayUseReplacedToken(v, nodeID(id)) { // withAdmission makes the transaction depend on that approval
			epoch = roles.EnrolmentEpoch(v)
		}
		// The forwarding member may not have seen the token rotation yet.
		if current := roles.EnrolmentEpoch(v); epoch < current && !IsMember(v, id) {
			return enrolResponse{
				Version: 1,
				Refused: fmt.Sprintf("the token has been rotated; joining requires the token of enrolment epoch %d",
					current),
			}
		}
		old, _, err := roles.Read[roles.MemberRecord](v, key)
		if err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
		request, err := json.Marshal(m.Signed)
		if err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
		if len(request) > roles.MaxJoinRequestSize { // reject it here, so that it does not fail its batch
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
		if old.Index > 0 {
			next.Value.Member = old.Value.Amend(next.Value.Member)
		} else if next.Value.Admission = roles.Admit(v, nodeID(id), m.OnLink); next.Value.Admission == roles.NotAdmitted {
			return enrolResponse{Version: 1, Pending: true}
		}
		if old.Index > 0 && sameMember(old.Value, next.Value) {
			return enrolResponse{Version: 1, Site: e.site, Index: old.Index}
		}
		value, err := next.Encode()
		if err != nil {
			return enrolResponse{Version: 1, Refused: err.Error()}
		}
		txn := decisions.Txn{}.If(key, old.Index).Set(key, value)
		if old.Index == 0 {
			if txn, err = withAdmission(v, txn, next.Value.Member); err != nil {
				return enrolResponse{Version: 1, Refused: err.Error()}
			}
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

// withAdmission adds to the transaction that admits a member. It uses up the approval, if any, and conflicts with a
// change of the policy, which therefore takes effect at once.
func withAdmission(v decisions.View, txn decisions.Txn, m roles.Member) (decisions.Txn, error) {
	txn = txn.If(roles.KeyPolicy, v.IndexOf(roles.KeyPolicy))
	key := m.Admission.ApprovalKey(m.ID)
	approval, exists, err := roles.Read[roles.Approval](v, key)
	if !exists {
		return txn, err
	}
	txn = txn.If(key, approval.Index)
	if approval.Value.Machines--; approval.Value.Machines == 0 {
		return txn.Delete(key), nil
	}
	value, err := approval.Encode()
	return txn.Set(key, value), err
}

// enrolLimitReason returns the reason why the site admits no more nodes, or "" if it is below its limits.
func enrolLimitReason(v decisions.View, size int) string {
	const advice = "remove unknown nodes with `muster node revoke`, which also rotates the token"
	if size > maxStateSizeForEnrol {
		return fmt.Sprintf("the ledger has %d bytes, and admits no new nodes once it exceeds %d bytes; %s",
			size, maxStateSizeForEnrol, advice)
	}
	members := slices.DeleteFunc(v.List(roles.PrefixMember), func(e roles.Entry) bool {
		return roles.IsRemoved(v, e.Node()) // removed nodes keep their records
	})
	if len(members) >= maxMembers {
		return fmt.Sprintf("the site is at its member limit with %d nodes; %s", len(members), advice)
	}
	return ""
}

// sameMember reports whether a request changes nothing, as when a node retries after a lost response.
func sameMember(a, b roles.MemberRecord) bool {
	return a.Member == b.Member && a.Hardware == b.Hardware && a.EnrolmentEpoch == b.EnrolmentEpoch
}

// enrolLimiter keeps an unbounded number of joining nodes from overloading the coordinator.
type enrolLimiter struct {
	inFlight *p2p.Limiter // for members
	joiners  *p2p.Limiter

	mu          sync.Mutex
	lastRequest map[peer.ID]time.Time
}

func newEnrolLimiter() *enrolLimiter {
	return &enrolLimiter{
		inFlight: p2p.NewLimiter(maxInFlightEnrols, maxInFlightEnrolsPerPeer),
		joiners:  p2p.NewLimiter(maxInFlightJoiners, maxInFlightJoiners/2), lastRequest: map[peer.ID]time.Time{},
	}
}

func (e *enrolLimiter) acquire(id peer.ID, member bool, current time.Time) (done func(), err error) {
	if member { // members also forward other nodes' requests
		release, ok := e.inFlight.Acquire(id)
		if !ok {
			return nil, errors.New("too many concurrent enrolments")
		}
		return release, nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if last, ok := e.lastRequest[id]; ok && current.Sub(last) < minEnrolInterval {
		return nil, fmt.Errorf("rate limited to one request per %v", minEnrolInterval)
	}
	release, ok := e.joiners.Acquire(id)
	if !ok {
		return nil, &BusyError{RetryAfter: minEnrolInterval}
	}
	if len(e.lastRequest) >= maxTrackedJoiners {
		clear(e.lastRequest) // at worst, a request is served early
	}
	e.lastRequest[id] = current
	return release, nil
}
