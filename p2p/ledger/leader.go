package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/voter"
	"github.com/muster-edge/muster/roles"
)

// leader is what this node does as the coordinator.
type leader struct {
	*local
	raftNode         *raftNode
	mergeTargetSince atomic.Pointer[time.Time] // when another site was last told that this one stays
}

// commit takes a proposal on the coordinator: who is the author, may it propose
// that, are the records valid, do the comparisons hold; then Raft.
//
// One proposal at a time, from its check until its outcome is known. So a proposal is checked against exactly the state
// that it will be applied to, and the author's right to make it cannot change in between by another decision. The one
// thing that can change is who the coordinator is. A proposal that was checked and appended here may then be committed
// by the next coordinator; but everything before it in the log was applied here when it was checked, so the state is
// still the same one. A planner that is worried about having been deposed compares the keys that it planned from, which
// it should anyway.
func (l *leader) commit(ctx context.Context, p proposal) proposeResponse {
	c, err := p.verify(l.site)
	if err != nil {
		return refuse(err)
	}
	v := l.raftNode.currentVoter()
	if v == nil {
		return retryLater("this node is no longer a voter")
	}
	release, ok := v.LockProposals(ctx)
	if !ok {
		return retryLater("the coordinator is busy")
	}

	resp, command, done := l.prepare(c)
	if !done && c.Txn.Sets(roles.RevokedKey(nodeID(l.self()))) {
		resp, done = l.stepDown(v), true
	}
	if done {
		release()
		return resp
	}
	result := make(chan proposeResponse, 1)
	ok = l.tasks.Go(func() {
		defer release()
		res, err := v.Apply(command, l.cfg.Timing.ProposeAttemptTimeout)
		if err != nil {
			// Lost leadership, timeout, shutdown: it may commit or not.
			result <- retryLater("%v", err)
			return
		}
		result <- l.responseFor(res)
	})
	if !ok {
		release()
		return retryLater("%v", ErrClosed)
	}
	select {
	case resp := <-result:
		return resp
	case <-ctx.Done():
		return retryLater("no majority of the masters has answered yet")
	}
}

// stepDown answers the proposal to revoke this node, which another coordinator
// is to decide: the author asks again until there is one.
func (l *leader) stepDown(v *voter.Voter) proposeResponse {
	l.tasks.Go(func() {
		if err := v.TransferLeadership(""); err != nil {
			l.cfg.Log.Warn("cannot hand over before being revoked", "error", err)
		}
	})
	return retryLater("the coordinator hands over before it is revoked")
}

// prepare answers what needs no Raft: a repetition, and what would not commit. Else it returns the command for the log.
func (l *leader) prepare(c decisions.Command) (resp proposeResponse, command []byte, done bool) {
	if !l.raftNode.IsCoordinator() {
		return retryLater("this node is no longer the coordinator"), nil, true
	}
	// Before the rules: the author of a repetition may have lost the right that it had when the original was committed.
	if res, seen := l.replica.Lookup(c.Author, c.Txn.ID); seen {
		return l.responseFor(res), nil, true
	}
	if c.Txn.Sets(roles.KeyMerge) && l.View().IndexOf(roles.KeyMerge) == 0 && l.isMergeTarget() {
		return refuse(refusedf("another site has just been told that this one stays")), nil, true
	}
	// A transaction that was made from an older state is a conflict, and no offence: the author reads again.
	if res := l.replica.DryRun(c.Txn); res.Outcome == decisions.Conflict {
		return l.responseFor(res), nil, true
	}
	txn, err := validateCommand(l.View(), l.self(), c)
	if err != nil {
		return refuse(err), nil, true
	}
	if size := l.replica.Size(); size > maxStateSizeForEnrol && growsNodeRecords(l.View(), txn) {
		return refuse(errors.New(enrolLimitReason(l.View(), size))), nil, true
	}
	if txn, err = withPromotion(l.cfg.Identity, l.site, l.View(), txn); err != nil {
		return refuse(err), nil, true
	}
	if res := l.replica.DryRun(txn); res.Outcome != decisions.Committed {
		return l.responseFor(res), nil, true
	}
	command, err = decisions.EncodeCommand(decisions.Command{Author: c.Author, Txn: txn})
	if err != nil {
		return refuse(err), nil, true
	}
	return proposeResponse{}, command, false
}

// growsNodeRecords reports whether a transaction enlarges a record whose content a node chooses itself. Token holders
// could otherwise fill the ledger, and a full ledger cannot even revoke them.
func growsNodeRecords(v decisions.View, txn decisions.Txn) bool {
	return slices.ContainsFunc(txn.Ops, func(op decisions.Op) bool {
		old, _ := v.Get(op.Key)
		nodeControlled := strings.HasPrefix(op.Key, roles.PrefixMember) || strings.HasPrefix(op.Key, roles.PrefixDisk)
		return nodeControlled && len(op.Value) > len(old.Value)
	})
}

func (l *leader) responseFor(r decisions.Result) proposeResponse {
	switch r.Outcome {
	case decisions.Committed:
		return proposeResponse{Version: 1, Status: statusCommitted, Index: r.Index}
	case decisions.Conflict:
		return proposeResponse{Version: 1, Status: statusConflict, Key: r.Key, Index: l.Index()}
	case decisions.Full:
		return refuse(refusedf("the ledger is full (%d bytes)", decisions.MaxStateSize))
	}
	return refuse(refusedf("not a transaction that this version knows"))
}

// readIndex returns the index of the last decision before the call, once a majority has confirmed, after the call, that
// this node is still the coordinator. Nobody has a decision that the coordinator has not committed. Its own copy may
// have it last of all, when its disk is slow.
func (l *leader) readIndex(ctx context.Context) (uint64, error) {
	v := l.raftNode.currentVoter()
	if v == nil || !v.IsReadyLeader() {
		return 0, fmt.Errorf("%w: this node is not the coordinator", ErrNoQuorum)
	}
	var last uint64
	done := make(chan error, 1)
	verify := func() {
		index, err := v.ReadIndex()
		last = index
		done <- err
	}
	if !l.tasks.Go(verify) {
		return 0, ErrClosed
	}
	select {
	case err := <-done:
		if err != nil {
			return 0, fmt.Errorf("%w: %w", ErrNoQuorum, err)
		}
	case <-ctx.Done():
		return 0, fmt.Errorf("%w: no majority of the masters has answered", ErrNoQuorum)
	}
	// A term that ended in between may have been followed by another of ours.
	if !v.IsReadyLeader() {
		return 0, fmt.Errorf("%w: this node is no longer the coordinator", ErrNoQuorum)
	}
	return max(last, l.Index()), nil
}

// mergeTargetHold is how long a site stays for certain after it has agreed to take another one in. Operators of both may want
// the other one to end at the same moment.
const mergeTargetHold = time.Minute

// markMergeTarget has the site stay for a while: another one counts on it.
func (l *leader) markMergeTarget() {
	now := time.Now()
	l.mergeTargetSince.Store(&now)
}

// isMergeTarget tells whether another site counts on this one, on the coordinator.
func (l *leader) isMergeTarget() bool {
	since := l.mergeTargetSince.Load()
	return since != nil && time.Since(*since) < mergeTargetHold
}
