package tiebreaker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/thirdmember"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/roles/vip"
)

// Controller gives two masters a third vote, in the ledger and in etcd. It decides which master continues when they
// lose contact. A witness stores the vote's state (package witness).
type Controller struct {
	controller.Env

	Replica Replica
	Secrets *member.Secrets
	Cluster EtcdCluster
	Tokens  interface{ Current() token.Token }
	// Store holds the vote state on this master if the site has no witness.
	Store *VoteStore
	// Proxy acts as the third member for this node's etcd.
	Proxy *Proxy
	// Locator finds a witness whose address has changed.
	Locator *WitnessLocator

	voteNumber    int    // the vote that this node is attached to
	incarnation   string // of its witness
	ledgerVote    *voteClient
	etcdVote      *voteClient
	retired       [][2]*voteClient // clients of earlier votes; nil right after the agent starts
	nextPoll      time.Time        // when to poll the witness next
	candidates    []string         // the witness's possible addresses at the last poll
	unlistedSince time.Time        // since when etcd has not listed the third member
	lastResponse  time.Time        // when the witness last responded
	witnessErr    error            // the error of the last poll
	recreatedAt   time.Time        // when this master last recreated the vote
	alone         atomic.Bool
	behind        atomic.Bool                // the other master has written alone, and this one lacks those writes
	stored        atomic.Pointer[storedVote] // the last vote that existed, or nil

	// The masters at the last poll, and those that the witness has last accepted from this one.
	polledMasters, enrolledMasters []roles.NodeID
}

// storedVote is a vote that exists on its witness.
type storedVote struct {
	n      int
	client *witness.Client
}

// voteClient accesses the tiebreaker's vote state for the ledger or for etcd, and records when that state is lost.
type voteClient struct {
	*witness.Client
	lost atomic.Bool
}

func (b *voteClient) Do(ctx context.Context, q witness.Request) (witness.Response, error) {
	a, err := b.Client.Do(ctx, q)
	if a.Invalid || errors.Is(err, witness.ErrNotFound) {
		b.lost.Store(true)
	}
	return a, err
}

// Replica is this node's copy of the ledger; *ledger.Ledger implements it.
type Replica interface {
	// SetTiebreaker adds vote n as a third voter alongside two masters. Zero removes it.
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
	// minRecreateInterval is the minimum time between two recreations of a lost vote.
	minRecreateInterval = 10 * time.Minute
	// witnessWarningDelay is how long the witness may be unresponsive before a warning is reported.
	witnessWarningDelay = 2 * time.Minute
)

// ReportFacts adds whether this node's etcd or ledger is running without the other master.
func (c *Controller) ReportFacts(f *site.Facts) {
	f.Kubernetes.Degraded = c.alone.Load() || c.Replica.Status().Solo
}

// IsBehind reports whether the other master's etcd has continued alone, and this one lacks those writes.
func (c *Controller) IsBehind() bool { return c.behind.Load() }

// AskForVIP sends a message of the virtual IP's lease to the witness of vote n. It is safe for concurrent use.
func (c *Controller) AskForVIP(ctx context.Context, n int, m vip.Message) (vip.Message, error) {
	vote := c.stored.Load()
	if vote == nil || vote.n != n {
		return vip.Message{}, witness.ErrNotFound
	}
	return vote.client.LeaseVIP(ctx, m)
}

// Close stops the vote store. The proxy keeps running. Reconcile must not be called afterwards.
func (c *Controller) Close() { c.Store.Close() }

// Info implements [controller.Controller].
func (*Controller) Info() controller.Info {
	return controller.Info{
		Name: "tiebreaker", Scope: controller.Member, Period: 10 * time.Second,
		Description: "Maintains the tiebreaker, in the ledger and in etcd, " +
			"that lets one of two masters continue alone.",
	}
}

// IsIdle implements [controller.Idler].
func (*Controller) IsIdle(s *site.Snapshot) bool { return !s.State.Roles[s.Self].IsMaster() }

// Reconcile implements [controller.Controller].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	conditions, err := c.reconcileVote(ctx, s)
	return conditions, errors.Join(err, c.Locator.commitRequest(ctx, s, c.Replica.Status().HasQuorum))
}

func (c *Controller) reconcileVote(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	vote := s.State.Tiebreaker
	if !s.State.Roles[s.Self].IsMaster() {
		c.detach()
		c.retired = nil // the masters clean them up
		c.Close()
		return nil, c.Proxy.Stop()
	}
	if !vote.IsAssigned() {
		c.detach()
		var err error
		if c.dropRetired(ctx, s) {
			err = c.Store.Delete()
		}
		return nil, errors.Join(err, c.Proxy.Stop())
	}
	if c.voteNumber != vote.N {
		c.detach()
	}
	keys, err := c.Secrets.VoteKeys(s.View)
	if err != nil || keys.Site == "" {
		return nil, err // the coordinator will seal the keys to this node
	}
	spec, err := witness.ParseSpec(vote.Witness)
	if vote.StoreNode != "" {
		spec, err = c.localWitness(ctx, s, vote.StoreNode, []byte(keys.Site))
	} else {
		spec.Address = c.Locator.address(*vote)
	}
	if err != nil {
		return nil, err
	}
	c.attach(spec, keys, *vote)
	if vote.Witness != "" && !vote.Stored && s.State.NeedsTiebreaker() {
		if isReady, conditions, err := c.enrolForVote(ctx, s, *vote); !isReady {
			return conditions, err
		}
	}
	var advanceErr error
	if s.IsCoordinator() {
		advanceErr = c.advance(ctx, s, *vote)
	}
	if !vote.Stored {
		return nil, advanceErr
	}
	c.Replica.SetTiebreaker(vote.N, c.ledgerVote.Do)
	c.stored.Store(&storedVote{vote.N, c.etcdVote.Client}) // the polls keep its connection open
	settled := vote.EtcdMember != "" || !s.State.UsesEtcd()
	if settled && c.dropRetired(ctx, s) && vote.StoreNode != s.Self {
		// The current vote is stored elsewhere, so any vote state that remains on this master is no longer in use.
		if err := c.Store.Delete(); err != nil {
			return nil, errors.Join(advanceErr, err)
		}
	}
	if vote.EtcdMember != "" {
		etcdMember, err := strconv.ParseUint(vote.EtcdMember, 16, 64)
		if err == nil {
			err = c.Proxy.Ensure(etcdMember, spec, credential(spec, c.Secrets.Identity, keys, *vote, "etcd"))
		}
		if err != nil {
			return nil, errors.Join(advanceErr, fmt.Errorf("run the etcd tiebreaker proxy: %w", err))
		}
	}
	warnings, err := c.monitor(ctx, s, *vote)
	return warnings, errors.Join(advanceErr, err)
}

// attach creates this node's clients for a vote.
func (c *Controller) attach(spec witness.Spec, keys member.VoteKeys, vote roles.Tiebreaker) {
	if c.retired == nil && vote.Witness != "" {
		// The previous agent may have exited before it deleted the last vote from the witness.
		c.retired = [][2]*voteClient{newVoteClients(spec, c.Secrets.Identity, keys, roles.Tiebreaker{N: vote.N - 1})}
	}
	if c.voteNumber == vote.N {
		if c.incarnation == vote.Incarnation {
			return
		}
		c.etcdVote.Close() // it has only enrolled
	}
	clients := newVoteClients(spec, c.Secrets.Identity, keys, vote)
	c.incarnation = vote.Incarnation
	c.ledgerVote, c.etcdVote = clients[0], clients[1]
	c.voteNumber, c.lastResponse = vote.N, time.Now()
}

// localWitness returns the spec of the witness that is embedded in the master storeNode. On that master, it also starts
// the server.
func (c *Controller) localWitness(
	ctx context.Context, s *site.Snapshot, storeNode roles.NodeID, secret []byte,
) (witness.Spec, error) {
	at := netip.AddrPortFrom(s.State.Addresses[storeNode], witness.EmbeddedPort)
	if storeNode == s.Self {
		if err := c.Store.Serve(ctx, secret, at); err != nil {
			return witness.Spec{}, err
		}
	}
	return witness.EmbeddedSpec(secret, at.String())
}

// newVoteClients returns a node's ledger client and etcd client for a vote.
func newVoteClients(spec witness.Spec, node *identity.Identity, keys member.VoteKeys, vote roles.Tiebreaker) [2]*voteClient {
	return [2]*voteClient{
		{Client: witness.NewClient(spec, credential(spec, node, keys, vote, "ledger"))},
		{Client: witness.NewClient(spec, credential(spec, node, keys, vote, "etcd"))},
	}
}

// credential returns a node's credential for one of the two states of a vote.
func credential(
	spec witness.Spec, node *identity.Identity, keys member.VoteKeys, vote roles.Tiebreaker, purpose string,
) witness.Credential {
	if vote.StoreNode != "" {
		node = witness.EmbeddedKey([]byte(keys.Site))
	}
	return witness.NewCredential(spec, node, keys.DeriveSecret(purpose, vote.N), vote.Incarnation)
}

// detach stops using the current vote. If this master stores the vote's state, it keeps the state, because other nodes
// may use it until the next vote exists.
func (c *Controller) detach() {
	if c.voteNumber == 0 {
		return
	}
	c.Replica.SetTiebreaker(0, nil)
	c.retired = append(c.retired, [2]*voteClient{c.ledgerVote, c.etcdVote})
	c.voteNumber, c.nextPoll, c.unlistedSince, c.witnessErr = 0, time.Time{}, time.Time{}, nil
	c.behind.Store(false)
	if c.alone.Swap(false) {
		c.Changed()
	}
}

// dropRetired deletes earlier votes from the witness, once etcd, Raft and the virtual IP have removed them. It returns
// false while one may still be in use. It does not wait for an unresponsive witness, which may have been replaced
// because it is broken. The other master or the next agent process retries the deletion, or else the state stays on
// that witness.
func (c *Controller) dropRetired(ctx context.Context, s *site.Snapshot) bool {
	now := s.State.Tiebreaker
	isFormer := func(n int) bool { return !now.IsAssigned() || n != now.N }
	if (now.IsAssigned() && now.PreviousMember != "") || slices.ContainsFunc(c.Replica.Status().Tiebreakers, isFormer) {
		return false
	}
	record, _, _ := roles.Read[roles.VIP](s.View, roles.KeyVIP) // its own controller reports the error
	for _, id := range record.Value.Voters {
		if n, isWitness := roles.ParseWitnessVoter(id); isWitness && isFormer(n) {
			return false
		}
	}
	for _, f := range c.retired {
		for _, b := range f {
			callCtx, cancel := context.WithTimeout(ctx, witnessTimeout)
			if err := b.Delete(callCtx); err != nil {
				c.Log.Debug("cannot delete a retired tiebreaker from the witness", "error", err)
			}
			cancel()
			b.Close()
		}
	}
	c.retired = c.retired[:0]
	return true
}

// advance performs the next step in setting up the vote. Each step is idempotent, and is recorded before the next
// begins.
func (c *Controller) advance(ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker) error {
	record, _, err := roles.Read[roles.Tiebreaker](s.View, roles.KeyTiebreaker)
	if err != nil || record.Value != vote {
		return err
	}
	next, allServing, etcd := &record.Value, c.allMastersServing(s), s.State.UsesEtcd()
	// A second master joins only after the tiebreaker exists.
	joined := c.areServing(s, slices.DeleteFunc(s.State.Masters(), s.State.IsWaitingForTiebreaker))
	switch {
	case !s.State.NeedsTiebreaker():
		if isUnused, err := c.retire(ctx, s, vote); !isUnused {
			return err
		}
		*next = roles.Tiebreaker{N: vote.N}
	case !vote.Stored:
		if err := c.createVote(ctx); err != nil {
			return err
		}
		c.Replica.SetTiebreaker(vote.N, c.ledgerVote.Do) // before a second master becomes a voter
		next.Stored = true
	case etcd && c.isLearner(s, vote.EtcdMember):
		id, err := strconv.ParseUint(vote.EtcdMember, 16, 64)
		if err == nil {
			err = c.Cluster.PromoteMember(ctx, id)
		}
		return err
	case !joined && etcd && c.hasUnrecordedMember(s, vote):
		// The previous coordinator exited right after adding the third member, which etcd now needs. This applies only
		// to the first vote: a later one could find its predecessor's member here, and must not act as that member.
		next.EtcdMember = c.listedMember(s)
	case !joined:
		return nil
	case vote.PreviousMember != "":
		if err := c.removeMember(ctx, vote.PreviousMember); err != nil {
			return err
		}
		next.PreviousMember = ""
	case etcd && vote.EtcdMember == "":
		id, err := c.Cluster.AddMember(ctx, "https://"+thirdmember.Address)
		if err != nil {
			return fmt.Errorf("add the tiebreaker to etcd: %w", err)
		}
		next.EtcdMember = strconv.FormatUint(id, 16)
	case !allServing:
		return nil
	case etcd && c.isUnlisted(s, vote.EtcdMember):
		return c.recreate(ctx, s, vote, "it is no longer an etcd member")
	default:
		return c.moveBeforeReboot(ctx, s, vote)
	}
	committed, err := site.Commit(ctx, c.Ledger, roles.KeyTiebreaker, record, decisions.Txn{})
	complete := next.EtcdMember != "" || (next.Stored && !etcd)
	if committed && complete {
		c.Event("tiebreaker", "the tiebreaker for the two masters is active", "hosted by "+describeStore(s, vote))
	}
	return err
}

// retire removes the vote from etcd, and reports whether nothing counts it any more. Its record must stay until then,
// or a master that restarts could never again ask for a vote that its quorum needs.
func (c *Controller) retire(ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker) (isUnused bool, _ error) {
	etcdMember := cmp.Or(vote.EtcdMember, vote.PreviousMember, c.listedMember(s))
	if len(c.Replica.Status().Tiebreakers) > 0 || (etcdMember != "" && !c.allMastersServing(s)) {
		return false, nil
	}
	if err := c.removeMember(ctx, etcdMember); err != nil {
		return false, err
	}
	record, _, _ := roles.Read[roles.VIP](s.View, roles.KeyVIP) // its own controller reports the error
	return !slices.Contains(record.Value.Voters, roles.WitnessVoter(vote.N)), nil
}

// hasUnrecordedMember reports whether etcd lists a member for the first tiebreaker that the record lacks.
func (c *Controller) hasUnrecordedMember(s *site.Snapshot, vote roles.Tiebreaker) bool {
	return vote.N == 1 && vote.EtcdMember == "" && c.listedMember(s) != ""
}

// createVote creates the state of the attached vote.
func (c *Controller) createVote(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	return errors.Join(c.ledgerVote.Create(ctx), c.etcdVote.Create(ctx))
}

// listedMember returns the ID of the third member in this node's last etcd member list, or "" if there is none.
func (c *Controller) listedMember(s *site.Snapshot) string {
	own, _ := s.Facts(s.Self)
	for _, e := range own.Kubernetes.Etcd {
		if host, err := netip.ParseAddr(e.Host); err == nil && host.IsLoopback() {
			return e.ID
		}
	}
	return ""
}

// removeMember removes a third member from etcd. It does nothing if etcdMember is "".
func (c *Controller) removeMember(ctx context.Context, etcdMember string) error {
	if etcdMember == "" {
		return nil
	}
	id, err := strconv.ParseUint(etcdMember, 16, 64)
	if err == nil {
		err = c.Cluster.RemoveMember(ctx, id)
	}
	if err != nil {
		return fmt.Errorf("remove the tiebreaker from etcd: %w", err)
	}
	return nil
}

// moveBeforeReboot moves the vote to the other master before the one that stores it reboots.
func (c *Controller) moveBeforeReboot(ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker) error {
	lease := s.RolloutState.Leases[string(vote.StoreNode)]
	rebootPending := lease.Fence != 0 && !lease.Started && lease.Kind != rollout.KindK3sRestart
	if vote.StoreNode == "" || !rebootPending {
		return nil
	}
	for _, id := range s.State.Masters() {
		if id != vote.StoreNode {
			return c.proposePlacement(ctx, s, roles.AssignTiebreaker{N: vote.N + 1, StoreNode: id})
		}
	}
	return nil
}

// isLearner reports whether the third member is still a learner alongside the only master.
func (c *Controller) isLearner(s *site.Snapshot, etcdMember string) bool {
	own, _ := s.Facts(s.Self)
	return slices.ContainsFunc(own.Kubernetes.Etcd, func(e site.EtcdFacts) bool { return e.ID == etcdMember && e.Learner })
}

// isUnlisted reports whether this node's etcd has not listed the third member for a minute, as after a snapshot restore
// or a manual removal.
func (c *Controller) isUnlisted(s *site.Snapshot, etcdMember string) bool {
	own, _ := s.Facts(s.Self)
	listed := slices.ContainsFunc(own.Kubernetes.Etcd, func(e site.EtcdFacts) bool { return e.ID == etcdMember })
	switch {
	case listed || len(own.Kubernetes.Etcd) == 0:
		c.unlistedSince = time.Time{}
	case c.unlistedSince.IsZero():
		c.unlistedSince = time.Now()
	}
	return !c.unlistedSince.IsZero() && time.Since(c.unlistedSince) >= time.Minute
}

// allMastersServing reports whether all masters are alive and, with etcd, are serving as its voters.
func (c *Controller) allMastersServing(s *site.Snapshot) bool {
	return c.areServing(s, s.State.Masters())
}

func (c *Controller) areServing(s *site.Snapshot, masters []roles.NodeID) bool {
	health, etcd := s.Health(time.Now()), s.State.UsesEtcd()
	return !slices.ContainsFunc(masters, func(id roles.NodeID) bool {
		h := health[id]
		serves := !etcd || (h.EtcdServing && h.IsEtcdVoter())
		return !h.Alive || !serves
	})
}

// monitor polls the witness, and recreates a vote whose state is lost.
func (c *Controller) monitor(
	ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker,
) (_ condition.List, err error) {
	allServing := c.allMastersServing(s)
	var candidates []string
	if vote.Witness != "" {
		candidates = c.Locator.candidates(s, vote)
	}
	// A poll is also due if the interval has become shorter than the remaining wait, or if there is a new address or
	// a new master.
	hasChanged := !slices.Equal(candidates, c.candidates) || !slices.Equal(s.State.Masters(), c.polledMasters)
	wait := time.Until(c.nextPoll)
	due := wait <= 0 || wait > c.pollInterval(allServing) || hasChanged
	if due && !c.isStateLost() {
		c.candidates = candidates
		c.polledMasters = s.State.Masters()
		if len(candidates) > 1 {
			err = c.relocate(ctx, vote)
		}
		c.poll(ctx, s)
		c.nextPoll = time.Now().Add(c.pollInterval(allServing))
	}
	if !c.isStateLost() {
		conditions := c.checkWitness(s, vote).List()
		if c.witnessErr == nil {
			conditions = append(conditions, c.Locator.check(s, vote).List()...)
		}
		return conditions, err
	}
	if allServing && s.IsCoordinator() {
		err = c.recreate(ctx, s, vote, describeStore(s, vote)+" lost the tiebreaker's vote state")
	}
	store := cmp.Or(string(vote.StoreNode), vote.WitnessAddress())
	return condition.TiebreakerStateLost.New("store", store).List(), err
}

// relocate switches to the first candidate address at which the vote responds, if there is one.
func (c *Controller) relocate(ctx context.Context, vote roles.Tiebreaker) error {
	for _, address := range c.candidates {
		if probeVote(ctx, c.etcdVote.WithAddress(address)) != nil {
			continue
		}
		if before := c.Locator.address(vote); address != before {
			c.ledgerVote.SetAddress(address)
			c.etcdVote.SetAddress(address)
			c.Event("tiebreaker", "the witness responds at "+address, "its address was "+before)
			defer c.Changed() // the next run restarts the proxy with this address
		}
		return c.Locator.use(vote, address)
	}
	return nil
}

func (c *Controller) isStateLost() bool { return c.etcdVote.lost.Load() || c.ledgerVote.lost.Load() }

func (c *Controller) pollInterval(allServing bool) time.Duration {
	if !allServing || c.alone.Load() || c.witnessErr != nil {
		return witnessFastPollInterval
	}
	return witnessPollInterval
}

func (c *Controller) poll(ctx context.Context, s *site.Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	own, _ := strconv.ParseUint(s.Health(time.Now())[s.Self].EtcdMember, 16, 64)       // 0 for none
	a, err := c.askEnrolled(ctx, s, witness.Request{Op: witness.OpPreVote, From: own}) // without a term, it changes nothing
	if c.witnessErr = err; err != nil {
		return
	}
	c.lastResponse = time.Now()
	c.behind.Store(a.SoloVoter != 0 && a.SoloVoter != own) // a master that has not joined etcd has ID 0
	if alone := own != 0 && a.SoloVoter == own; c.alone.Swap(alone) != alone {
		c.Changed()
	}
}

// recreate replaces the vote with a new voter that has no voting history. That pauses writes, so it is rate-limited in
// case a witness keeps losing its state, or claims to.
func (c *Controller) recreate(ctx context.Context, s *site.Snapshot, vote roles.Tiebreaker, reason string) error {
	if !c.recreatedAt.IsZero() && time.Since(c.recreatedAt) < minRecreateInterval {
		return nil
	}
	c.recreatedAt = time.Now()
	c.Event("tiebreaker", "recreating the tiebreaker", reason)
	return c.proposePlacement(ctx, s, roles.AssignTiebreaker{N: vote.N + 1, Witness: vote.Witness, StoreNode: vote.StoreNode})
}

func (c *Controller) proposePlacement(ctx context.Context, s *site.Snapshot, next roles.AssignTiebreaker) error {
	txn, err := site.Transaction(s.View, []roles.Decision{next})
	if err == nil {
		_, err = c.Ledger.Propose(ctx, txn)
	}
	if errors.Is(err, ledger.ErrConflict) {
		return nil
	}
	return err
}

// describeStore names the node or witness that stores a vote.
func describeStore(s *site.Snapshot, vote roles.Tiebreaker) string {
	if vote.StoreNode != "" {
		return s.State.DisplayName(vote.StoreNode)
	}
	return "the witness at " + vote.WitnessAddress()
}

// checkWitness reports an unresponsive witness: immediately while the other master is offline, and otherwise after
// witnessWarningDelay. A master that stores the vote is reported like any other offline master.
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
	case offline != "" && c.witnessErr == nil && c.behind.Load():
		return condition.EtcdBehindOfflineMaster.New("master", offline)
	case vote.StoreNode != "" || c.witnessErr == nil:
	case offline != "":
		return condition.WitnessRequired.New("master", offline, "address", address, "error", c.witnessErr)
	case silence >= witnessWarningDelay:
		return condition.WitnessUnreachable.New("address", address, "duration", silence, "error", c.witnessErr)
	}
	return condition.Condition{}
}
