package tiebreaker

import (
	"context"
	"crypto/rand"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

// enrolRetry paces the coordinator while the other master enrols, at about the same time. It gives up at Max.
var enrolRetry = backoff.Policy{Min: 100 * time.Millisecond, Max: 2 * time.Second}

// prepare enrols this master with the policy's witness. On the coordinator, it also creates the state of the next
// tiebreaker once both masters have reached the same incarnation, and returns that tiebreaker. Otherwise it returns the
// zero value. Nothing uses the state until the tiebreaker is recorded, so prepare may be repeated.
func (c *Controller) prepare(ctx context.Context, s *site.Snapshot, n int) (roles.Tiebreaker, error) {
	if c.nonce == "" {
		c.nonce = rand.Text()
	}
	next := roles.Tiebreaker{N: n, Masters: [2]roles.NodeID(s.State.Masters()), Witness: s.State.Policy.Witness, Nonce: c.nonce}
	spec, credential, err := credentialFor(next, c.Identity)
	if err != nil {
		return roles.Tiebreaker{}, err
	}
	client := witness.NewClient(spec, credential)
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, enrolRetry.Max*2+witnessTimeout)
	defer cancel()
	enrolment, err := c.enrol(ctx, client, credential.Masters)
	for delay := enrolRetry.Min; s.IsCoordinator() && len(enrolment.Missing) > 0 && delay < enrolRetry.Max; delay = enrolRetry.Next(delay) {
		_ = process.Sleep(ctx, delay) // the request then fails too
		enrolment, err = c.enrol(ctx, client, credential.Masters)
	}
	if err != nil || !s.IsCoordinator() || len(enrolment.Missing) > 0 { // WitnessNotVoting reports a missing master
		return roles.Tiebreaker{}, err
	}
	next.Incarnation = enrolment.Incarnation
	credential.Incarnation = enrolment.Incarnation
	if err := client.WithCredential(credential).Create(ctx); err != nil {
		return roles.Tiebreaker{}, err
	}
	return next, nil
}

func (c *Controller) enrol(ctx context.Context, client *witness.Client, masters []peer.ID) (witness.Enrolment, error) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	return client.Enrol(ctx, c.Tokens.Current(), masters)
}

// isShrinkingToPair reports whether this is one of more than two masters, in a site that is configured for two.
func isShrinkingToPair(s *site.Snapshot) bool {
	return s.IsMaster() && s.State.Policy.MasterCount() == 2 && len(s.State.Masters()) > 2
}

// tryWitness enrols this master with the policy's witness, which shows that a pair of masters could get a tiebreaker. After
// a success it waits for witnessPollInterval.
func (c *Controller) tryWitness(ctx context.Context, s *site.Snapshot) error {
	line := s.State.Policy.Witness
	if c.witnessFacts(witnessPollInterval).IsFrom(line) {
		return nil
	}
	// An enrolment does not depend on the masters that the credential names.
	spec, credential, err := credentialFor(roles.Tiebreaker{Masters: [2]roles.NodeID(s.State.Masters()), Witness: line}, c.Identity)
	if err != nil {
		return err
	}
	client := witness.NewClient(spec, credential)
	defer client.Close()
	if _, err := c.enrol(ctx, client, nil); err != nil {
		c.answer.Store(nil)
		return err
	}
	c.answer.Store(&answer{witness: line, at: time.Now()})
	return nil
}

// canPrepare reports whether this master belongs to a pair that can get a new tiebreaker now. That takes both masters.
// No former master may still vote, in the ledger: it could form a second majority.
func canPrepare(s *site.Snapshot) bool {
	if !s.State.NeedsTiebreaker() || !s.IsMaster() {
		return false
	}
	isFormerMaster := func(id roles.NodeID) bool { return !s.State.Roles[id].IsMaster() }
	isLeaving := func(id roles.NodeID) bool { return !s.IsOnline(id) || s.State.Replacement.Stops(id) }
	return !slices.ContainsFunc(s.State.Masters(), isLeaving) && !slices.ContainsFunc(site.NodeIDs(s.Voters), isFormerMaster)
}

// isOutdated reports whether the recorded tiebreaker, which may be none, should be replaced.
func (c *Controller) isOutdated(s *site.Snapshot, vote roles.Tiebreaker) bool {
	if vote.Retiring || vote.Witness != s.State.Policy.Witness {
		return true
	}
	// A replacement pauses writes, so it is rate-limited in case a witness keeps losing its state, or claims to.
	isBroken := c.isUnlisted(s, vote.EtcdMember) || c.vote.Load().isLost()
	return isBroken && time.Since(c.replacedAt) >= minReplaceInterval
}
