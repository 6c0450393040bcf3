package tiebreaker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/k3s/thirdmember"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Tiebreaker gives two masters the vote that decides which of them goes on when they lose each other: in the ledger, and
// in their etcd. A witness keeps what the vote has promised (package witness).
type ThirdVote struct {
	Ledger  ThirdVoteLedger
	Secrets *member.Secrets
	Cluster ThirdVoteCluster
	// Ballots are kept by this master where no witness does.
	Ballots *Ballots
	// Voice answers in the third member's name to the etcd of this node.
	Voice   *Speaker
	Changed func()
	Event   func(kind, what, reason string)
	Log     *slog.Logger

	n         int // of the vote that this node counts with
	decisions *ballot
	datastore *ballot
	former    [][2]*ballot // of the votes that this node counted with before; nil when the agent has just begun
	next      time.Time    // when to ask the witness again
	missed    time.Time    // since when etcd has not listed the third member
	heard     time.Time    // when the witness answered last
	mute      error        // why it did not since
	renewed   time.Time    // when this master last had the vote begin anew
	alone     atomic.Bool
	behind    atomic.Bool // the other master has written alone, and this one lacks that
}

// ballot asks what the third has promised, in the ledger or in etcd, and notes when that is lost.
type ballot struct {
	*witness.Client
	lost atomic.Bool
}

func newBallot(place witness.Spec, secret []byte) *ballot {
	return &ballot{Client: witness.NewClient(place, secret)}
}

func (b *ballot) Do(ctx context.Context, q witness.Request) (witness.Response, error) {
	a, err := b.Client.Do(ctx, q)
	if a.Invalid || errors.Is(err, witness.ErrNotFound) {
		b.lost.Store(true)
	}
	return a, err
}

// ThirdVoteLedger is what of the ledger it needs; *ledger.Ledger is one.
type ThirdVoteLedger interface {
	site.Proposer
	// SetTiebreaker has a third server vote beside two masters. 0 is for none.
	SetTiebreaker(n int, ask func(context.Context, witness.Request) (witness.Response, error))
	Status() ledger.Status
}

// ThirdVoteCluster is what a master can do about the members of its etcd; *admin.Cluster is one.
type ThirdVoteCluster interface {
	AddMember(ctx context.Context, peerURL string) (id uint64, err error)
	Promote(ctx context.Context, id uint64) error
	Remove(ctx context.Context, id uint64) error
}

const (
	// witnessEvery is how often a master looks whether the witness is there while all is well, and witnessSoon while a master
	// is away.
	witnessEvery = time.Minute
	witnessSoon  = 10 * time.Second
	// witnessTime bounds a question.
	witnessTime = 5 * time.Second
	// renewEvery is the least time between two votes of which each takes the place of one that was forgotten.
	renewEvery = 10 * time.Minute
	// witnessSilent is after what time people are told of a witness that does not answer.
	witnessSilent = 10 * time.Minute
)

// Tell puts into this node's facts whether its etcd, or its ledger, goes on without the other master's.
func (t *ThirdVote) Tell(f *site.Facts) {
	f.Kubernetes.Degraded = t.alone.Load() || t.Ledger.Status().Solo
}

// Behind tells whether the other master's etcd goes on alone, and this one lacks what was written since.
func (t *ThirdVote) Behind() bool { return t.behind.Load() }

// Close ends what the agent does for the third vote. Nobody may call Run any more. The voice goes on.
func (t *ThirdVote) Close() { t.Ballots.Close() }

// Run has this master vote with the third, and on the coordinator makes the third what it has to be.
func (t *ThirdVote) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	third := s.State.Tiebreaker
	if !s.State.Roles[s.Self].IsMaster() {
		t.leave()
		t.former = nil // the masters look after them
		t.Close()
		return nil, t.Voice.End()
	}
	if !third.IsAssigned() {
		t.leave()
		var err error
		if t.forget(ctx, third) {
			err = t.Ballots.Forget()
		}
		return nil, errors.Join(err, t.Voice.End())
	}
	if t.n != third.N {
		t.leave()
	}
	keys, err := t.Secrets.BallotKeys(s.View)
	if err != nil || keys.Site == "" {
		return nil, err // the coordinator seals it to this node
	}
	place, err := witness.ParsePublicSpec(third.Witness)
	if third.StoreNode != "" {
		place, err = t.ownWitness(ctx, s, third.StoreNode, []byte(keys.Site))
	}
	if err != nil {
		return nil, err
	}
	t.countWith(place, keys, *third)
	var failed error
	if !s.LeaderSince.IsZero() {
		failed = t.carryOn(ctx, s, *third)
	}
	if !third.Stored {
		return nil, failed
	}
	t.Ledger.SetTiebreaker(third.N, t.decisions.Do)
	settled := third.EtcdMember != "" || !s.State.UsesEtcd()
	if settled && t.forget(ctx, third) && third.StoreNode != s.Self {
		// Nobody counts any more with a vote that this master has kept before.
		if err := t.Ballots.Forget(); err != nil {
			return nil, errors.Join(failed, err)
		}
	}
	if third.EtcdMember != "" {
		etcdMember, err := strconv.ParseUint(third.EtcdMember, 16, 64)
		if err == nil {
			err = t.Voice.Speak(etcdMember, place, keys.SecretOf("etcd", third.N))
		}
		if err != nil {
			return nil, errors.Join(failed, fmt.Errorf("speak for the third member of etcd: %w", err))
		}
	}
	said, err := t.look(ctx, s, *third)
	return said, errors.Join(failed, err)
}

// countWith begins this node's part in a third vote.
func (t *ThirdVote) countWith(place witness.Spec, keys member.BallotKeys, third roles.Tiebreaker) {
	if t.former == nil && third.Witness != "" {
		// The agent before this one may have ended before the witness forgot the last vote.
		t.former = [][2]*ballot{ballotsOf(place, keys, third.N-1)}
	}
	if t.n == third.N {
		return
	}
	ballots := ballotsOf(place, keys, third.N)
	t.decisions, t.datastore = ballots[0], ballots[1]
	t.n, t.heard = third.N, time.Now()
}

// ownWitness returns where the masters ask one of them for the ballots. That one answers from now on.
func (t *ThirdVote) ownWitness(
	ctx context.Context, s *site.Snapshot, keeper roles.NodeID, secret []byte,
) (witness.Spec, error) {
	at := netip.AddrPortFrom(s.State.Addresses[keeper], witness.EmbeddedPort)
	if keeper == s.Self {
		if err := t.Ballots.Keep(ctx, secret, at); err != nil {
			return witness.Spec{}, err
		}
	}
	return witness.EmbeddedSpec(secret, at.String())
}

// ballotsOf returns a vote's in the ledger and in etcd.
func ballotsOf(place witness.Spec, keys member.BallotKeys, n int) [2]*ballot {
	return [2]*ballot{newBallot(place, keys.SecretOf("ledger", n)), newBallot(place, keys.SecretOf("etcd", n))}
}

// leave ends this node's part in a third vote. Others may still count with that one, until there is the next: so what a
// master has kept for it, it goes on to keep.
func (t *ThirdVote) leave() {
	if t.n == 0 {
		return
	}
	t.Ledger.SetTiebreaker(0, nil)
	t.former = append(t.former, [2]*ballot{t.decisions, t.datastore})
	t.n, t.next, t.missed, t.mute = 0, time.Time{}, time.Time{}, nil
	t.behind.Store(false)
	if t.alone.Swap(false) {
		t.Changed()
	}
}

// forget has the witness forget the votes before this one, once etcd and Raft have let them go. It returns false while
// somebody may count with one of them. A witness that does not answer is asked by the other master, or by the next agent, or
// keeps what it has: it may have been replaced because it is broken.
func (t *ThirdVote) forget(ctx context.Context, now *roles.Tiebreaker) bool {
	isFormer := func(n int) bool { return !now.IsAssigned() || n != now.N }
	if now.IsAssigned() && now.PreviousMember != "" || slices.ContainsFunc(t.Ledger.Status().Tiebreakers, isFormer) {
		return false
	}
	for _, f := range t.former {
		for _, b := range f {
			asking, cancel := context.WithTimeout(ctx, witnessTime)
			if err := b.Delete(asking); err != nil {
				t.Log.Debug("the witness keeps a ballot that nobody needs", "error", err)
			}
			cancel()
			b.Close()
		}
	}
	t.former = t.former[:0]
	return true
}

// carryOn takes the next step that the third vote lacks. Each is named in the record before the next one begins, and can
// be taken twice.
func (t *ThirdVote) carryOn(ctx context.Context, s *site.Snapshot, third roles.Tiebreaker) error {
	record, _, err := roles.Read[roles.Tiebreaker](s.View, roles.KeyTiebreaker)
	if err != nil || record.Value != third {
		return err
	}
	next, there, etcd := &record.Value, t.allThere(s), s.State.UsesEtcd()
	// Who becomes a master beside the only one joins once there is a third vote.
	joined := t.serve(s, slices.DeleteFunc(s.State.Masters(), s.State.IsWaitingForTiebreaker))
	switch {
	case !s.State.NeedsTiebreaker():
		etcdMember := cmp.Or(third.EtcdMember, third.PreviousMember, t.unnamed(s))
		if etcdMember != "" && !there {
			return nil
		}
		if err := t.remove(ctx, etcdMember); err != nil {
			return err
		}
		*next = roles.Tiebreaker{N: third.N}
	case !third.Stored:
		if err := t.open(ctx, s, third); err != nil {
			return err
		}
		t.Ledger.SetTiebreaker(third.N, t.decisions.Do) // before anybody takes a seat beside the only master
		next.Stored = true
	case etcd && t.learns(s, third.EtcdMember):
		id, err := strconv.ParseUint(third.EtcdMember, 16, 64)
		if err == nil {
			err = t.Cluster.Promote(ctx, id)
		}
		return err
	case !joined && etcd && third.N == 1 && third.EtcdMember == "" && t.unnamed(s) != "":
		// The coordinator before ended right after it had added the third member, which etcd needs now. A later vote may find
		// the member of the one before it here, for whom it must not speak.
		next.EtcdMember = t.unnamed(s)
	case !joined:
		return nil
	case third.PreviousMember != "":
		if err := t.remove(ctx, third.PreviousMember); err != nil {
			return err
		}
		next.PreviousMember = ""
	case etcd && third.EtcdMember == "":
		id, err := t.Cluster.AddMember(ctx, "https://"+thirdmember.Address)
		if err != nil {
			return fmt.Errorf("add the third member to etcd: %w", err)
		}
		next.EtcdMember = strconv.FormatUint(id, 16)
	case !there:
		return nil
	case etcd && t.forgotten(s, third.EtcdMember):
		return t.anew(ctx, s, third, "etcd does not know it any more")
	default:
		return t.move(ctx, s, third)
	}
	committed, err := site.Commit(ctx, t.Ledger, roles.KeyTiebreaker, record, decisions.Txn{})
	if committed && (next.EtcdMember != "" || next.Stored && !etcd) {
		t.Event("vote", "there is a third vote beside the two masters'", "kept by "+keeper(s, third))
	}
	return err
}

// errNoWitnessPass is returned when neither the ledger nor this node's configuration has the witness's pass.
var errNoWitnessPass = errors.New("the third vote cannot be created. This master does not have the witness's pass. " +
	"Run `muster policy set witness=LINE` with the line that `muster witness` prints")

// open creates the ballots of a vote. It is the only request about a vote that needs the witness's pass.
func (t *ThirdVote) open(ctx context.Context, s *site.Snapshot, third roles.Tiebreaker) error {
	ctx, cancel := context.WithTimeout(ctx, witnessTime)
	defer cancel()
	if third.StoreNode != "" {
		return errors.Join(t.decisions.Create(ctx), t.datastore.Create(ctx))
	}
	line, err := t.Secrets.WitnessLine(s)
	if err != nil {
		return err
	}
	if roles.PublicWitnessSpec(line) != third.Witness { // one witness must never see the pass of another
		return errNoWitnessPass
	}
	place, err := witness.ParseSpec(line)
	if err != nil {
		return err
	}
	return errors.Join(t.decisions.WithPass(place).Create(ctx), t.datastore.WithPass(place).Create(ctx))
}

// unnamed returns the third member that this node's etcd listed last, "" for none.
func (t *ThirdVote) unnamed(s *site.Snapshot) string {
	own, _ := s.Facts(s.Self)
	for _, e := range own.Kubernetes.Etcd {
		if host, err := netip.ParseAddr(e.Host); err == nil && host.IsLoopback() {
			return e.ID
		}
	}
	return ""
}

// remove takes a third member out of etcd, "" for none.
func (t *ThirdVote) remove(ctx context.Context, etcdMember string) error {
	if etcdMember == "" {
		return nil
	}
	id, err := strconv.ParseUint(etcdMember, 16, 64)
	if err == nil {
		err = t.Cluster.Remove(ctx, id)
	}
	if err != nil {
		return fmt.Errorf("take the third member out of etcd: %w", err)
	}
	return nil
}

// move has the other master keep the third vote before its keeper restarts.
func (t *ThirdVote) move(ctx context.Context, s *site.Snapshot, third roles.Tiebreaker) error {
	lease := s.RolloutState.Leases[string(third.StoreNode)]
	if third.StoreNode == "" || lease.Fence == 0 || lease.Started || lease.Kind == rollout.KindK3sRestart {
		return nil
	}
	for _, id := range s.State.Masters() {
		if id != third.StoreNode {
			return t.place(ctx, s, roles.AssignTiebreaker{N: third.N + 1, StoreNode: id})
		}
	}
	return nil
}

// learns tells whether the third member has yet to get its vote, beside the only master.
func (t *ThirdVote) learns(s *site.Snapshot, etcdMember string) bool {
	own, _ := s.Facts(s.Self)
	return slices.ContainsFunc(own.Kubernetes.Etcd, func(e site.EtcdFacts) bool { return e.ID == etcdMember && e.Learner })
}

// forgotten tells whether this node's etcd has been without the third member for a while: the cluster went back to a
// snapshot, or somebody removed it.
func (t *ThirdVote) forgotten(s *site.Snapshot, etcdMember string) bool {
	own, _ := s.Facts(s.Self)
	listed := slices.ContainsFunc(own.Kubernetes.Etcd, func(e site.EtcdFacts) bool { return e.ID == etcdMember })
	switch {
	case listed || len(own.Kubernetes.Etcd) == 0:
		t.missed = time.Time{}
	case t.missed.IsZero():
		t.missed = time.Now()
	}
	return !t.missed.IsZero() && time.Since(t.missed) >= time.Minute
}

// allThere tells whether all masters are there, and have all of etcd.
func (t *ThirdVote) allThere(s *site.Snapshot) bool { return t.serve(s, s.State.Masters()) }

func (t *ThirdVote) serve(s *site.Snapshot, masters []roles.NodeID) bool {
	health, etcd := s.Health(time.Now()), s.State.UsesEtcd()
	return !slices.ContainsFunc(masters, func(id roles.NodeID) bool {
		h := health[id]
		return !h.Alive || etcd && (!h.EtcdServing || h.EtcdMember == "" || h.EtcdLearner)
	})
}

// look asks the witness now and then who goes on alone, and says what people have to know.
func (t *ThirdVote) look(ctx context.Context, s *site.Snapshot, third roles.Tiebreaker) (_ []string, err error) {
	there := t.allThere(s)
	lost := func() bool { return t.datastore.lost.Load() || t.decisions.lost.Load() }
	if now := time.Now(); !lost() && (!now.Before(t.next) || (!there || t.alone.Load()) && t.next.Sub(now) > witnessSoon) {
		t.ask(ctx, s)
		t.next = time.Now().Add(witnessEvery)
		if !there || t.alone.Load() {
			t.next = time.Now().Add(witnessSoon)
		}
	}
	if !lost() {
		return t.said(s, third), nil
	}
	why := keeper(s, third) + " lost what it had promised"
	if there && !s.LeaderSince.IsZero() {
		err = t.anew(ctx, s, third, why)
	}
	return []string{why + ": there is a third vote again some time after both masters serve"}, err
}

func (t *ThirdVote) ask(ctx context.Context, s *site.Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, witnessTime)
	defer cancel()
	own, _ := strconv.ParseUint(s.Health(time.Now())[s.Self].EtcdMember, 16, 64)     // 0 for none
	a, err := t.datastore.Do(ctx, witness.Request{Op: witness.OpPreVote, From: own}) // no term: it changes nothing
	if t.mute = err; err != nil {
		return
	}
	t.heard = time.Now()
	t.behind.Store(a.SoloVoter != 0 && a.SoloVoter != own) // one that has yet to join etcd is nobody there
	if alone := own != 0 && a.SoloVoter == own; t.alone.Swap(alone) != alone {
		t.Changed()
	}
}

// anew makes another voter of the third, to whom nobody has promised anything. Writes pause for that, and a witness that
// forgets all the time, or says so, must not have them pause all the time.
func (t *ThirdVote) anew(ctx context.Context, s *site.Snapshot, third roles.Tiebreaker, why string) error {
	if !t.renewed.IsZero() && time.Since(t.renewed) < renewEvery {
		return nil
	}
	t.renewed = time.Now()
	t.Event("vote", "the third vote begins anew", why)
	return t.place(ctx, s, roles.AssignTiebreaker{N: third.N + 1, Witness: third.Witness, StoreNode: third.StoreNode})
}

func (t *ThirdVote) place(ctx context.Context, s *site.Snapshot, next roles.AssignTiebreaker) error {
	txn, err := site.Transaction(s.View, []roles.Decision{next})
	if err == nil {
		_, err = t.Ledger.Propose(ctx, txn)
	}
	if errors.Is(err, ledger.ErrConflict) {
		return nil
	}
	return err
}

// keeper names who keeps a third vote.
func keeper(s *site.Snapshot, third roles.Tiebreaker) string {
	if third.StoreNode != "" {
		return s.State.DisplayName(third.StoreNode)
	}
	return "the witness at " + third.WitnessAddress()
}

// said is what people have to know: of a witness that does not answer at once where a master is away, and else when that
// lasts. Of a master that keeps the vote others say so.
func (t *ThirdVote) said(s *site.Snapshot, third roles.Tiebreaker) []string {
	away, silence := "", time.Since(t.heard)
	for _, id := range s.State.Masters() {
		if _, alive := s.LiveFacts(id); !alive && id != s.Self {
			away = s.State.DisplayName(id)
		}
	}
	switch {
	case t.alone.Load():
		return nil // it needs nobody
	case away != "" && t.mute == nil && t.behind.Load():
		return []string{fmt.Sprintf("%s has written to Kubernetes alone, and this master lacks that: power %s on; if it never returns, `muster ledger recover` says what is left",
			away, away)}
	case third.StoreNode != "" || t.mute == nil:
		return nil
	case away != "":
		return []string{fmt.Sprintf("without %s this master needs the witness at %s, which does not answer: bring either of them back (%s)",
			away, third.WitnessAddress(), t.mute)}
	case silence >= witnessSilent:
		return []string{fmt.Sprintf("the witness at %s has not answered for %s (%s): if a master is lost now, nothing can be written until one of them is back; look at the witness, or set another one by `muster policy set witness=…`",
			third.WitnessAddress(), silence.Truncate(time.Minute), t.mute)}
	}
	return nil
}
