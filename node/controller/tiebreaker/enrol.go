package tiebreaker

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// The coordinator asks again after these delays, doubling, because the other master enrols at about the same time.
const minEnrolDelay, maxEnrolDelay = 100 * time.Millisecond, 2 * time.Second

// enrolForVote enrols this master with the witness of a vote that does not exist yet. The coordinator records the
// witness's incarnation once all masters have reached the same one. enrolForVote reports whether the vote's state can be
// created, or else why not.
//
// The incarnation is committed first. Otherwise two coordinators in succession could create the state on two servers
// with the witness's key, and each master would have a third vote of its own.
func (c *Controller) enrolForVote(
	ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker,
) (isReady bool, _ condition.List, _ error) {
	c.etcdVote.Close() // the witness's name may point to another server by now
	masters := requiredMasters(s)
	enrolment, err := c.enrol(ctx, masters)
	for delay := minEnrolDelay; s.IsCoordinator() && len(enrolment.Missing) > 0 && delay < maxEnrolDelay; delay *= 2 {
		_ = process.Sleep(ctx, delay) // the request then fails too
		enrolment, err = c.enrol(ctx, masters)
	}
	switch {
	case err != nil:
		return false, condition.WitnessEnrolmentFailed.New("address", vote.WitnessAddress(), "error", err).List(), nil
	case !s.IsCoordinator(), len(enrolment.Missing) > 0: // WitnessNotVoting reports it
		return false, nil, nil
	case vote.Incarnation == enrolment.Incarnation:
		return true, nil, nil
	case vote.Incarnation != "":
		return false, nil, c.recreate(ctx, s, vote, describeStore(s, vote)+" was installed again")
	}
	record, _, err := roles.Read[roles.Tiebreaker](s.View, roles.KeyTiebreaker)
	if err == nil && record.Value == vote {
		record.Value.Incarnation = enrolment.Incarnation
		_, err = site.Commit(ctx, c.Ledger, roles.KeyTiebreaker, record, decisions.Txn{})
	}
	return false, nil, err
}

// requiredMasters returns the masters that must enrol. A site that shrinks from three does not wait for a dead one.
func requiredMasters(s *site.Snapshot) []roles.NodeID {
	online := slices.DeleteFunc(s.State.Masters(), func(id roles.NodeID) bool {
		_, isAlive := s.LiveFacts(id)
		return !isAlive && id != s.Self
	})
	if len(online) >= 2 {
		return online
	}
	return s.State.Masters()
}

func (c *Controller) enrol(ctx context.Context, masters []roles.NodeID) (witness.Enrolment, error) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	ids, err := site.PeersOf(masters)
	if err != nil {
		return witness.Enrolment{}, err
	}
	enrolment, err := c.etcdVote.Enrol(ctx, c.Tokens.Current(), ids)
	if err == nil {
		c.enrolledMasters = masters
	}
	return enrolment, err
}

// askEnrolled sends a request about an existing vote. It renews the enrolment if the masters have changed, or if the
// witness no longer admits this one, as after a rotation of the token.
func (c *Controller) askEnrolled(ctx context.Context, s *site.Snapshot, q witness.Request) (witness.Response, error) {
	a, err := c.etcdVote.Do(ctx, q)
	isOutdated := err == nil && !slices.Equal(c.enrolledMasters, s.State.Masters())
	isRefused := errors.As(err, new(witness.RefusalError))
	needsEnrolment := isOutdated || isRefused
	if s.State.Tiebreaker.Witness == "" || !needsEnrolment {
		return a, err
	}
	if _, err := c.enrol(ctx, s.State.Masters()); err != nil {
		return witness.Response{}, err
	}
	return c.etcdVote.Do(ctx, q)
}
