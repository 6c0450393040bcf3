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

// office is what this node does as the coordinator.
type office struct {
	*local
	seat  *seat
	stood atomic.Pointer[time.Time] // when another site was last told that this one stays
}

// decide takes a proposal on the coordinator: who is the author, may it propose
// that, are the records valid, do the comparisons hold; then Raft.
//
// One proposal at a time, from its check until its outcome is known. So a proposal is checked against exactly the state
// that it will be applied to, and the author's right to make it cannot change in between by another decision. The one
// thing that can change is who the coordinator is. A proposal that was checked and appended here may then be committed
// by the next coordinator; but everything before it in the log was applied here when it was checked, so the state is
// still the same one. A planner that is worried about having been deposed compares the keys that it planned from, which
// it should anyway.
func (o *office) decide(ctx context.Context, p proposal) verdict {
	c, err := p.verify(o.site)
	if err != nil {
		return refuse(err)
	}
	v := o.seat.voting()
	if v == nil {
		return later("this node is no longer a voter")
	}
	release, ok := v.Turn(ctx)
	if !ok {
		return later("the coordinator is busy")
	}

	answer, command, done := o.judge(c)
	if !done && c.Txn.Sets(roles.RevokedKey(nodeID(o.self()))) {
		answer, done = o.stepDown(v), true
	}
	if done {
		release()
		return answer
	}
	decided := make(chan verdict, 1)
	ok = o.work.Go(func() {
		defer release()
		res, err := v.Decide(command, o.cfg.Timing.ProposeAttempt)
		if err != nil {
			// Lost leadership, timeout, shutdown: it may commit or not.
			decided <- later("%v", err)
			return
		}
		decided <- o.verdict(res)
	})
	if !ok {
		release()
		return later("%v", ErrClosed)
	}
	select {
	case answer := <-decided:
		return answer
	case <-ctx.Done():
		return later("no majority of the masters has answered yet")
	}
}

// stepDown answers the proposal to revoke this node, which another coordinator
// is to decide: the author asks again until there is one.
func (o *office) stepDown(v *voter.Voter) verdict {
	o.work.Go(func() {
		if err := v.HandOver(""); err != nil {
			o.cfg.Log.Warn("cannot hand over before being revoked", "error", err)
		}
	})
	return later("the coordinator hands over before it is revoked")
}

// judge answers what needs no Raft: a repetition, and what would not commit. Else it returns the command for the log.
func (o *office) judge(c decisions.Command) (answer verdict, command []byte, done bool) {
	if !o.seat.IsCoordinator() {
		return later("this node is no longer the coordinator"), nil, true
	}
	// Before the rules: the author of a repetition may have lost the right that it had when the original was committed.
	if res, seen := o.copy.Recall(c.Author, c.Txn.ID); seen {
		return o.verdict(res), nil, true
	}
	if c.Txn.Sets(roles.KeyEnd) && o.View().IndexOf(roles.KeyEnd) == 0 && o.mustStand() {
		return refuse(refusedf("another site has just been told that this one stays")), nil, true
	}
	// A transaction that was made from an older state is a conflict, and no offence: the author reads again.
	if res := o.copy.DryRun(c.Txn); res.Outcome == decisions.Conflict {
		return o.verdict(res), nil, true
	}
	txn, err := judge(o.View(), o.self(), c)
	if err != nil {
		return refuse(err), nil, true
	}
	if size := o.copy.Size(); size > maxEnrolledState && growsNodeRecords(o.View(), txn) {
		return refuse(errors.New(full(o.View(), size))), nil, true
	}
	if txn, err = withPromotion(o.cfg.Identity, o.site, o.View(), txn); err != nil {
		return refuse(err), nil, true
	}
	if res := o.copy.DryRun(txn); res.Outcome != decisions.Committed {
		return o.verdict(res), nil, true
	}
	command, err = decisions.EncodeCommand(decisions.Command{Author: c.Author, Txn: txn})
	if err != nil {
		return refuse(err), nil, true
	}
	return verdict{}, command, false
}

// growsNodeRecords reports whether a transaction enlarges a record whose content a node chooses itself. Token holders
// could otherwise fill the ledger, and a full ledger cannot even revoke them.
func growsNodeRecords(v decisions.View, txn decisions.Txn) bool {
	return slices.ContainsFunc(txn.Ops, func(op decisions.Op) bool {
		old, _ := v.Get(op.Key)
		chosen := strings.HasPrefix(op.Key, roles.PrefixMember) || strings.HasPrefix(op.Key, roles.PrefixDisk)
		return chosen && len(op.Value) > len(old.Value)
	})
}

func (o *office) verdict(r decisions.Result) verdict {
	switch r.Outcome {
	case decisions.Committed:
		return verdict{Version: 1, Status: statusCommitted, Index: r.Index}
	case decisions.Conflict:
		return verdict{Version: 1, Status: statusConflict, Key: r.Key, Index: o.Index()}
	case decisions.Full:
		return refuse(refusedf("the ledger is full (%d bytes)", decisions.MaxStateSize))
	}
	return refuse(refusedf("not a transaction that this version knows"))
}

// confirm returns the index of the last decision before the call, once a majority has confirmed, after the call, that
// this node is still the coordinator. Nobody has a decision that the coordinator has not committed. Its own copy may
// have it last of all, when its disk is slow.
func (o *office) confirm(ctx context.Context) (uint64, error) {
	v := o.seat.voting()
	if v == nil || !v.InOffice() {
		return 0, fmt.Errorf("%w: this node is not the coordinator", ErrNoQuorum)
	}
	var last uint64
	done := make(chan error, 1)
	verify := func() {
		index, err := v.Confirm()
		last = index
		done <- err
	}
	if !o.work.Go(verify) {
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
	if !v.InOffice() {
		return 0, fmt.Errorf("%w: this node is no longer the coordinator", ErrNoQuorum)
	}
	return max(last, o.Index()), nil
}

// standsFor is how long a site stays for certain after it has agreed to take another one in. Operators of both may want
// the other one to end at the same moment.
const standsFor = time.Minute

// stand has the site stay for a while: another one counts on it.
func (o *office) stand() {
	now := time.Now()
	o.stood.Store(&now)
}

// mustStand tells whether another site counts on this one, on the coordinator.
func (o *office) mustStand() bool {
	stood := o.stood.Load()
	return stood != nil && time.Since(*stood) < standsFor
}
