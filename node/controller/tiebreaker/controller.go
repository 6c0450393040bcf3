package tiebreaker

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/vip"
)

// Controller maintains the tiebreaker, in the ledger and in etcd, that lets one of two masters continue alone. That
// third vote decides which master continues when they lose contact.
type Controller struct {
	controller.Env

	Identity *identity.Identity
	Replica  Replica
	Cluster  EtcdCluster
	Tokens   interface{ Current() token.Token }
	// Disk makes a synced write to the ledger's disk.
	Disk interface{ Sync() error }
	// Proxy acts as the third member for this node's etcd.
	Proxy *Proxy
	// Locator finds a witness whose address has changed.
	Locator *WitnessLocator

	vote  atomic.Pointer[voteClient] // nil unless a tiebreaker serves this master
	alone atomic.Bool                // this master's etcd has writes that the other lacks
	// answer is nil unless the last request to the witness has succeeded.
	answer atomic.Pointer[answer]
	// isShuttingDown is set by [Controller.ShutDown].
	isShuttingDown atomic.Bool

	isBehind     bool      // the other master's etcd has writes that this one lacks
	nextPoll     time.Time // when to poll the witness next
	candidates   []string  // the witness's possible addresses at the last poll
	lastResponse time.Time // when the witness last responded
	witnessErr   error     // the error of the last poll

	announced site.WitnessFacts // in the last run

	nonce         string    // of the tiebreakers that this process creates
	unlistedSince time.Time // since when etcd has not listed the third member
	replacedAt    time.Time // when this master last replaced a broken tiebreaker
}

// answer is a witness's response to a request about a tiebreaker, or to an enrolment if tiebreaker is 0.
type answer struct {
	witness    string // its connection string
	tiebreaker int
	at         time.Time
}

// voteClient accesses the state of tiebreaker n, and records when that state is lost.
type voteClient struct {
	*witness.Client
	n    int
	lost atomic.Bool
}

func (v *voteClient) Do(ctx context.Context, req witness.Request) (witness.Response, error) {
	resp, err := v.Client.Do(ctx, req)
	if resp.Invalid || errors.Is(err, witness.ErrNotFound) {
		v.lost.Store(true)
	}
	return resp, err
}

func (v *voteClient) isLost() bool { return v != nil && v.lost.Load() }

// Replica is this node's copy of the ledger; *ledger.Ledger implements it.
type Replica interface {
	// SetTiebreaker lets the ledger ask tiebreaker n for its vote.
	SetTiebreaker(n int, ask func(context.Context, witness.Request) (witness.Response, error))
	Status() ledger.Status
}

// EtcdCluster manages the members of this master's etcd. *admin.Cluster implements it.
type EtcdCluster interface {
	AddMember(ctx context.Context, peerURL string) (id uint64, err error)
	PromoteMember(ctx context.Context, id uint64) error
	RemoveMember(ctx context.Context, id uint64) error
}

const (
	// witnessPollInterval is how often a master polls the witness normally, and witnessFastPollInterval while a master
	// or the witness is down.
	witnessPollInterval     = time.Minute
	witnessFastPollInterval = 10 * time.Second
	// witnessTimeout limits one request.
	witnessTimeout = 5 * time.Second
	// minReplaceInterval is the minimum time between two replacements of a broken tiebreaker.
	minReplaceInterval = 10 * time.Minute
	// witnessWarningDelay is how long the witness may be unresponsive before a warning is reported.
	witnessWarningDelay = 2 * time.Minute
	// maxAnswerAge is how long an answer counts if this controller is blocked, and does not poll again.
	maxAnswerAge = 2 * witnessPollInterval
)

// ReportFacts adds whether this node's etcd or ledger is running without the other master, and the witness's last answer.
// These facts are not part of the result, because they change even while a run waits for the witness or for etcd.
func (c *Controller) ReportFacts(f *site.Facts) {
	f.Kubernetes.Degraded = c.alone.Load() || c.Replica.Status().Solo
	f.Witness = c.witnessFacts(maxAnswerAge)
}

// witnessFacts describes the witness's last answer, unless that is older than age.
func (c *Controller) witnessFacts(age time.Duration) site.WitnessFacts {
	a := c.answer.Load()
	if a == nil || time.Since(a.at) >= age {
		return site.WitnessFacts{}
	}
	f := site.WitnessFacts{Checksum: site.WitnessChecksum(a.witness)}
	if status := c.Replica.Status(); status.TiebreakerVotes && status.Tiebreaker == a.tiebreaker {
		f.Tiebreaker = a.tiebreaker
	}
	return f
}

// AskForVIP sends a message of the virtual IP's lease to the witness of tiebreaker n. It is safe for concurrent use.
func (c *Controller) AskForVIP(ctx context.Context, n int, m vip.Message) (vip.Message, error) {
	vote := c.vote.Load()
	if vote == nil || vote.n != n {
		return vip.Message{}, witness.ErrNotFound
	}
	return vote.LeaseVIP(ctx, m)
}

// ShutDown keeps this master from excluding the other from the in-sync set, until the agent exits. The other may merely
// power off sooner, and could then never start without this one. It is safe for concurrent use.
func (c *Controller) ShutDown() error {
	c.isShuttingDown.Store(true)
	return c.Proxy.removeConfig() // etcd needs the third member only to continue alone
}

// askWitness returns the function by which the ledger asks for the vote.
func (c *Controller) askWitness(guard *witness.DiskGuard) func(context.Context, witness.Request) (witness.Response, error) {
	return func(ctx context.Context, req witness.Request) (witness.Response, error) {
		if req.Op == witness.OpEnterSolo && c.isShuttingDown.Load() {
			return witness.Response{}, errors.New("this master is shutting down")
		}
		return guard.Do(ctx, req)
	}
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if c.isShuttingDown.Load() {
		return controller.Result{}, c.Proxy.Stop() // the previous run may have started it again
	}
	var vote, next roles.Tiebreaker
	if s.State.Tiebreaker != nil {
		vote = *s.State.Tiebreaker
	}
	conditions, voteErr := c.useVote(ctx, s, vote)
	var enrolErr error
	switch {
	case canPrepare(s) && c.isOutdated(s, vote):
		next, enrolErr = c.prepare(ctx, s, vote.N+1)
	case isShrinkingToPair(s) && !vote.Serves(s.Self):
		enrolErr = c.tryWitness(ctx, s)
	}
	if enrolErr != nil {
		address := roles.Tiebreaker{Witness: s.State.Policy.Witness}.WitnessAddress()
		conditions = append(conditions, condition.WitnessEnrolmentFailed.New("address", address, "error", enrolErr))
	}
	if f := c.witnessFacts(maxAnswerAge); f != c.announced {
		c.announced = f
		c.Changed()
	}
	var advanceErr error
	if s.IsCoordinator() {
		advanceErr = c.advance(ctx, s, next)
	}
	err := errors.Join(voteErr, advanceErr, c.Locator.commitRequest(ctx, s, c.Replica.Status().HasQuorum))
	result := controller.Result{Conditions: conditions}
	usesTiebreaker := s.IsMaster() && (s.State.Tiebreaker.IsAssigned() || s.State.NeedsTiebreaker())
	usesWitness := usesTiebreaker || isShrinkingToPair(s)
	if usesWitness || len(conditions) > 0 || err != nil {
		result.Next = witnessFastPollInterval
	}
	return result, err
}

// useVote connects this master's ledger and etcd to the recorded tiebreaker, if that serves it.
func (c *Controller) useVote(ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker) (condition.List, error) {
	if old := c.vote.Load(); old != nil && (!vote.IsAssigned() || vote.N != old.n) {
		c.discard(ctx, old)
	}
	if !vote.Serves(s.Self) {
		return nil, c.Proxy.Stop()
	}
	spec, credential, err := credentialFor(vote, c.Identity)
	if err != nil {
		return nil, err
	}
	spec.Address = c.Locator.address(vote)
	if c.vote.Load() == nil {
		client := &voteClient{Client: witness.NewClient(spec, credential), n: vote.N}
		c.vote.Store(client)
		c.lastResponse = time.Now()
		c.Replica.SetTiebreaker(vote.N, c.askWitness(&witness.DiskGuard{Witness: client, Sync: c.Disk.Sync}))
	}
	err = c.Proxy.Ensure(vote.EtcdMember, spec, credential)
	conditions, monitorErr := c.monitor(ctx, s, vote)
	return conditions, errors.Join(err, monitorErr)
}

// credentialFor returns the witness of a tiebreaker, and a node's credential for its state.
func credentialFor(vote roles.Tiebreaker, node *identity.Identity) (witness.Spec, witness.Credential, error) {
	spec, err := witness.ParseSpec(vote.Witness)
	if err != nil {
		return spec, witness.Credential{}, err
	}
	masters, err := site.PeersOf(vote.Masters[:])
	name := sha256.Sum256(fmt.Append(nil, vote.N, "/", vote.Nonce))
	return spec, witness.NewCredential(spec, node, name[:], vote.Incarnation, masters...), err
}

// discard deletes the state of a tiebreaker that is no longer recorded. It tries only once, because the witness may have
// been replaced for being broken. A witness reuses the space of a state that is left behind.
func (c *Controller) discard(ctx context.Context, old *voteClient) {
	c.vote.Store(nil)
	c.nextPoll = time.Time{}
	c.witnessErr = nil
	c.isBehind = false
	if c.alone.Swap(false) {
		c.Changed()
	}
	defer old.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the site has no tiebreaker meanwhile
	defer cancel()
	if err := old.Delete(ctx); err != nil {
		c.Log.Debug("cannot delete a retired tiebreaker from the witness", "error", err)
	}
}

// monitor polls the witness, and reports its problems.
func (c *Controller) monitor(ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker) (_ condition.List, err error) {
	client := c.vote.Load()
	candidates := c.Locator.candidates(s, vote)
	// A poll is also due if the interval has become shorter than the remaining wait, or if there is a new address.
	wait := time.Until(c.nextPoll)
	due := wait <= 0 || wait > c.pollInterval(s) || !slices.Equal(candidates, c.candidates)
	if due && !client.isLost() {
		c.candidates = candidates
		if len(candidates) > 1 {
			err = c.relocate(ctx, client, vote)
		}
		c.poll(ctx, s, client, vote)
		c.nextPoll = time.Now().Add(c.pollInterval(s))
	}
	if client.isLost() {
		c.answer.Store(nil)
		return condition.TiebreakerStateLost.New("address", vote.WitnessAddress()).List(), err
	}
	conditions := c.checkWitness(s, vote).List()
	if c.witnessErr == nil {
		conditions = append(conditions, c.Locator.check(s, vote).List()...)
	}
	return conditions, err
}

// relocate switches to the first candidate address at which the vote responds, if there is one.
func (c *Controller) relocate(ctx context.Context, client *voteClient, vote roles.Tiebreaker) error {
	for _, address := range c.candidates {
		if probeVote(ctx, client.WithAddress(address)) != nil {
			continue
		}
		if before := c.Locator.address(vote); address != before {
			client.SetAddress(address)
			c.Event("tiebreaker", "the witness responds at "+address, "its address was "+before)
			defer c.Changed() // the next run restarts the proxy with this address
		}
		return c.Locator.use(vote, address)
	}
	return nil
}

func (c *Controller) pollInterval(s *site.Snapshot) time.Duration {
	if c.alone.Load() || c.witnessErr != nil || !areServing(s, s.State.Masters()) {
		return witnessFastPollInterval
	}
	return witnessPollInterval
}

// poll reads the tiebreaker's state. It enrols again if the witness no longer admits this master, as after a rotation of
// the token.
func (c *Controller) poll(ctx context.Context, s *site.Snapshot, client *voteClient, vote roles.Tiebreaker) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	read := witness.Request{Op: witness.OpPreVote} // it changes nothing
	resp, err := client.Do(ctx, read)
	if errors.As(err, new(witness.RefusalError)) {
		if _, err = client.Enrol(ctx, c.Tokens.Current(), nil); err == nil {
			resp, err = client.Do(ctx, read)
		}
	}
	if c.witnessErr = err; err != nil {
		c.answer.Store(nil)
		return
	}
	c.lastResponse = time.Now()
	if !client.isLost() {
		c.answer.Store(&answer{witness: vote.Witness, tiebreaker: vote.N, at: c.lastResponse})
	}
	isSolo, isInSync := resp.Votes[witness.LogEtcd].Solo, resp.IsInSync(string(s.Self))
	c.isBehind = isSolo && !isInSync
	if alone := isSolo && isInSync; c.alone.Swap(alone) != alone {
		c.Changed()
	}
}

// checkWitness reports an unresponsive witness: immediately while the other master is offline, and otherwise after
// witnessWarningDelay.
func (c *Controller) checkWitness(s *site.Snapshot, vote roles.Tiebreaker) condition.Condition {
	var offline roles.NodeID
	for _, id := range s.State.Masters() {
		if _, alive := s.LiveFacts(id); !alive && id != s.Self {
			offline = id
		}
	}
	address := vote.WitnessAddress()
	switch silence := time.Since(c.lastResponse).Truncate(time.Minute); {
	case c.alone.Load(): // this master needs neither
	case offline != "" && c.witnessErr == nil && c.isBehind:
		return condition.EtcdBehindOfflineMaster.New("master", offline)
	case c.witnessErr == nil:
	case offline != "":
		return condition.WitnessRequired.New("master", offline, "address", address, "error", c.witnessErr)
	case silence >= witnessWarningDelay:
		return condition.WitnessUnreachable.New("address", address, "duration", silence, "error", c.witnessErr)
	}
	return condition.Condition{}
}
