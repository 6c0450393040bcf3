package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

// mergeRequest is a request to a member of another site with the same token.
type mergeRequest struct {
	Version int   `json:"version"`
	Claim   Claim `json:"claim"` // of the requesting site
	// AboutSite selects the site whose merge record is requested. The default is the requesting site.
	AboutSite string `json:"about_site,omitempty"`
	// AcceptMerge requests that the receiving site absorb the requesting one. The receiving site then becomes
	// established.
	AcceptMerge bool `json:"accept_merge,omitempty"`
	// UserRequested is set if a user initiated the merge.
	UserRequested bool `json:"user_requested,omitempty"`
	Hops          int  `json:"hops,omitempty"` // 1 once forwarded to the coordinator
}

type mergeResponse struct {
	Version int   `json:"version"`
	Claim   Claim `json:"claim"`
	// Merge is the merge record of the requested site, if known.
	Merge       *roles.Merge `json:"merge,omitempty"`
	Refused     string       `json:"refused,omitempty"`
	RetryReason string       `json:"retry_reason,omitempty"`
}

// mergeRPC implements the RPCs between two sites that share a token.
type mergeRPC struct {
	*local
	raftNode *raftNode
	follower *followClient
	leader   *leader
	merger   *merger
}

// QuerySite returns the claim of via's site, and the merge record that it holds for this site, if any.
func (m *mergeRPC) QuerySite(ctx context.Context, via peer.ID) (Claim, *roles.Merge, error) {
	resp, err := m.callSite(ctx, via, mergeRequest{})
	return resp.Claim, resp.Merge, err
}

// HasAbsorbed reports whether via's site has absorbed the given site.
func (m *mergeRPC) HasAbsorbed(ctx context.Context, via peer.ID, site string) bool {
	resp, err := m.callSite(ctx, via, mergeRequest{AboutSite: site})
	return err == nil && resp.Merge != nil && resp.Merge.Site == site
}

// RequestMerge requests that via's site absorb this one. On success, that site is established. It returns ErrRefused
// with the reason, or ErrNoQuorum.
func (m *mergeRPC) RequestMerge(ctx context.Context, via peer.ID, userRequested bool) error {
	_, err := m.callSite(ctx, via, mergeRequest{AcceptMerge: true, UserRequested: userRequested})
	return err
}

// EnrolAfterMerge enrols this node, whose site was dissolved, in via's site. On success the node is a member of both,
// and [Move] completes the switch. It returns the errors of [Enrol].
func (m *mergeRPC) EnrolAfterMerge(ctx context.Context, via peer.ID, r EnrolmentRequest, merge roles.Merge) (Site, error) {
	return enrolVia(ctx, m.cfg.Host, via, m.cfg.Identity, r, &merge)
}

func (m *mergeRPC) callSite(ctx context.Context, via peer.ID, r mergeRequest) (mergeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, enrolTimeout)
	defer cancel()
	r.Version, r.Claim = 1, m.merger.Claim()
	var resp mergeResponse
	err := call(ctx, m.cfg.Host, via, protocolMerge, r, &resp)
	switch {
	case err != nil:
	case resp.Refused != "":
		err = &RefusedError{Reason: resp.Refused}
	case resp.RetryReason != "":
		err = fmt.Errorf("%w (%s)", ErrNoQuorum, resp.RetryReason)
	case resp.Claim.Site.ID == "" || resp.Claim.Site.ID == m.site.ID:
		err = errors.New("the peer does not belong to a different site")
	}
	if err != nil {
		return resp, fmt.Errorf("query other site through %s: %w", identity.ShortID(via), err)
	}
	return resp, nil
}

// handleMerge serves a request from another site, sent directly or forwarded by a member of this one.
func (m *mergeRPC) handleMerge(ctx context.Context, r mergeRequest) mergeResponse {
	resp := mergeResponse{Version: 1, Claim: m.merger.Claim()}
	if merge, ok, err := roles.Read[roles.Merge](
		m.View(), roles.MergedKey(cmp.Or(r.AboutSite, r.Claim.Site.ID)),
	); err == nil && ok {
		resp.Merge = &merge.Value
	}
	if !r.AcceptMerge {
		return resp
	}
	if coordinator, known := m.follower.Coordinator(); known && coordinator != m.self() && r.Hops == 0 {
		r.Hops++
		var forwarded mergeResponse
		if err := call(ctx, m.cfg.Host, coordinator, protocolMerge, r, &forwarded); err != nil {
			resp.RetryReason = err.Error()
			return resp
		}
		return forwarded
	}
	err := m.acceptMerge(ctx, r)
	switch refused, ok := errors.AsType[*RefusedError](err); {
	case ok:
		resp.Refused = refused.Reason
	case err != nil:
		resp.RetryReason = err.Error()
	}
	resp.Claim = m.merger.Claim()
	return resp
}

// acceptMerge agrees to absorb another site and marks this one as established. It runs on the coordinator.
func (m *mergeRPC) acceptMerge(ctx context.Context, r mergeRequest) error {
	if !m.raftNode.IsCoordinator() {
		return fmt.Errorf("%w: no coordinator is known", ErrNoQuorum)
	}
	if merge, ok, err := roles.Read[roles.Merge](m.View(), roles.KeyMerge); err != nil || ok {
		return errors.Join(err, refusedf("site %s has already merged into site %s", m.site.ID, merge.Value.Into))
	}
	if !r.UserRequested && !m.merger.Claim().Outranks(r.Claim) {
		return refusedf("site %s takes precedence over site %s", r.Claim.Site.ID, m.site.ID)
	}
	m.leader.markMergeTarget()
	return m.merger.beginAbsorbing(ctx)
}
