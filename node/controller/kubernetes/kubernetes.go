package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// RemovedSentence is what a node waits for that is no member any more.
const RemovedSentence = "this node was removed from the site and runs nothing of it; `muster reset` makes it a new node"

// Kubernetes keeps K3s running on this node in the role that the site decided.
type Kubernetes struct {
	Config  *config.Config
	Ledger  KubernetesLedger
	Distro  k3s.Distro
	Data    *Data
	Secrets *member.Secrets
	Turns   *restart.Turns
	Pods    *Pods
	// MasterSettings adds to Config what a promoted worker lacks.
	MasterSettings *member.MasterSettings
	// Yield has another master lead etcd, before K3s stops here.
	Yield func(context.Context) error
	// Connected tells whether the mesh carries that address.
	Connected func(netip.Addr) bool
	// Held says why this node may not start Kubernetes yet: it has to give way to another generation of the site, or
	// nobody has told it whether it is still what it was.
	Held func(*site.Snapshot) string
	// Staged runs start between the stages of the cloud-config that belong to the start of a role.
	Staged  func(ctx context.Context, role roles.Role, start func() error) error
	Place   Place
	Name    func(roles.NodeID) string
	Event   func(kind, what, reason string)
	Changed func()
	Log     *slog.Logger

	begun   time.Time // when this agent last had K3s begin
	renewed time.Time // when K3s was last restarted for its certificates
	serves  time.Time // since when K3s does, on a master
	stopped bool      // K3s, for this node leaves its place
	leaving time.Time // since when pods leave before that
	home    home

	tenure atomic.Int64            // the newest for which this node has wiped its old data
	tried  atomic.Pointer[Attempt] // nil before the first look
}

// KubernetesLedger is what of the ledger it needs; *ledger.Ledger is one.
type KubernetesLedger interface {
	site.Proposer
	site.LedgerReader
	IsCoordinator() bool
	Coordinator() (peer.ID, bool)
	Status() ledger.Status
}

// Place is where this machine stands among its networks; *network.Position knows.
type Place interface {
	// CutOff says that K3s would take a network for itself in which this node has an address or reaches somebody.
	CutOff() string
	// LANAddress is where Kubernetes finds this node off the mesh, and the link with it, "" while that is down.
	LANAddress() (address netip.Addr, link string, err error)
}

// Attempt is what came of the last look at this node's K3s.
type Attempt struct {
	Held   string // K3s is not to be started yet, or not through the image's fault
	Failed error  // it cannot be started
	// NoCopy: it is held up by want of room for a copy of its datastore, which the K3s of before does not need.
	NoCopy bool
}

// Tried returns what came of the last look, nil before the first.
func (k *Kubernetes) Tried() *Attempt { return k.tried.Load() }

// Tell puts into this node's facts what its data is of, and what its etcd says.
func (k *Kubernetes) Tell(f *site.Facts) {
	f.Kubernetes.RoleGeneration, f.Kubernetes.Etcd = int(k.tenure.Load()), k.Data.Etcd()
}

// WasReady tells whether this node has been Ready with the data that it has.
func (k *Kubernetes) WasReady() bool {
	noted, err := ReadNote(k.Data.note())
	return err == nil && noted.Address.IsValid()
}

// Run takes the next step.
func (k *Kubernetes) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	asked := false
	waiting, err := k.run(ctx, s, &asked)
	tried := &Attempt{}
	switch {
	case errors.Is(err, k3s.ErrIncomplete): // K3s runs
	case errors.Is(err, k3s.ErrDamaged):
		tried.Held = wayOut(s, err)
		waiting, err = []string{tried.Held}, nil
	case err != nil && asked && k.Config.K3s.URL == "" && imagesFault(err):
		tried.Failed = err
	case err != nil:
		tried.Held, tried.NoCopy = err.Error(), errors.Is(err, k3s.ErrNoCopy)
	case !asked:
		tried.Held = strings.Join(append(waiting, "K3s is not to run on this node yet")[:1], "")
	}
	k.tried.Store(tried)
	return waiting, err
}

// wayOut says what becomes of a master whose datastore is damaged.
func wayOut(s *site.Snapshot, damaged error) string {
	for _, id := range roles.Masters(s.View) {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && f.Kubernetes.Serving {
			return damaged.Error() + "; this master joins the others anew"
		}
	}
	name, taken, err := snapshot.Store{}.Newest()
	if err != nil {
		return damaged.Error() + "; no other master serves, and this one has no snapshot: look on the others, or run `muster cluster restore FILE --yes` with one that you have elsewhere"
	}
	return fmt.Sprintf("%v; no other master serves: `muster cluster restore %s --yes` goes back to the newest snapshot, of %s",
		damaged, name, taken.Local().Format(time.DateTime))
}

// imagesFault tells whether an error of starting K3s may be the image's: not one of the configuration, or of a disk
// that is full or of another cluster.
func imagesFault(err error) bool {
	others := []error{
		k3s.ErrNoCopy, k3s.ErrReserved, k3s.ErrForeignDisk, syscall.ENOSPC, context.Canceled, context.DeadlineExceeded,
	}
	return !slices.ContainsFunc(others, func(other error) bool { return errors.Is(err, other) })
}

// run sets asked once K3s is to be started.
func (k *Kubernetes) run(ctx context.Context, s *site.Snapshot, asked *bool) ([]string, error) {
	turn := "" // for which K3s waits to restart
	defer func() {
		k.Turns.AskForK3s(turn != "")
		k.watch()
	}()
	if err := k.Data.leaveEnded(ctx); err != nil {
		return nil, err
	}
	if r := s.State.Replacement; r == nil || r.Old != s.Self || r.Step == roles.StepJoin {
		k.stopped, k.leaving = false, time.Time{}
	}
	for {
		now, spec, err := k.look(ctx, s)
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
		next := fateOf(now)
		if next.confirm != "" {
			if err := site.UnchangedCheck(k.Ledger, s.View, next.confirm)(ctx); err != nil {
				return nil, fmt.Errorf("ask whether what this node's K3s was told still counts: %w", err)
			}
		}
		switch next.do {
		case rests:
			return api.OptionalMessage(next.waits), nil
		case begins, founds:
			spec.Anew = next.do == founds
			turn, err = k.start(ctx, s, spec, next.note, asked)
			now := k.Distro.State()
			return slices.Concat(api.OptionalMessage(now.Waiting), api.OptionalMessage(now.Warning), api.OptionalMessage(turn)), err
		case departs:
			if wait := k.Pods.Leave(ctx, s, &k.leaving); wait != "" {
				return []string{next.waits, api.WithNodeSubject(wait)}, nil
			}
		}
		if err := k.Data.carryOut(ctx, s, next, spec); err != nil {
			return api.OptionalMessage(next.waits), err
		}
		if next.do == stops || next.do == departs || next.do == copies {
			k.stopped = true
			return api.OptionalMessage(next.waits), nil
		}
	}
}

// look finds out what the fate of this node's K3s depends on, and what its spec is where it may start.
func (k *Kubernetes) look(ctx context.Context, s *site.Snapshot) (circumstances, k3s.Spec, error) {
	noted, err := ReadNote(k.Data.note())
	if err != nil {
		return circumstances{}, k3s.Spec{}, err
	}
	tenure := noted.Tenure
	if noted.Epoch == 0 {
		tenure = s.State.RoleGenerations[s.Self].N
	}
	if k.tenure.Swap(int64(tenure)) != int64(tenure) {
		k.Changed()
	}
	now := circumstances{
		self: s.Self, state: s.State, revoked: roles.IsRevoked(s.View, s.Self), removed: roles.IsRemoved(s.View, s.Self),
		generation: k.Data.Ledger.Site().Generation, recoveries: ledger.Recoveries(s.View), noted: noted,
		now: k.Distro.State(), alone: k.Data.alone, stopped: k.stopped, late: time.Since(k.begun) >= foundingTime,
		reached: k.Connected(s.State.Addresses[s.Self]),
	}
	if !now.reached {
		return now, k3s.Spec{}, nil
	}
	now.held = k.Held(s)
	if may, _ := roles.CanStart(s.State, s.Self); !may || now.held != "" || now.superseded().do != rests {
		return now, k3s.Spec{}, nil // what is missing of a spec holds up no wipe
	}
	now.cutOff, now.hasDatastore, now.etcd = k.Place.CutOff(), k3s.HoldsDatastore(), k.Data.Etcd()
	for _, id := range roles.Masters(s.View) {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && !f.Kubernetes.Stopped {
			now.running = append(now.running, k.Name(id))
		}
	}
	spec, why, err := k.spec(ctx, s)
	now.nodeIP, now.initialises, now.unclear = spec.NodeIP, spec.ClusterInit, why
	return now, spec, err
}

// foundingTime is how long K3s, once started, may go down and come back by itself before the cluster that it
// initialises is begun anew.
const foundingTime = 5 * time.Minute

// start has K3s run as spec says, and restarts it in its turn where that takes one; turn says what that waits for.
func (k *Kubernetes) start(
	ctx context.Context, s *site.Snapshot, spec k3s.Spec, note Note, asked *bool,
) (turn string, err error) {
	if err := KeepNote(k.Data.note(), note); err != nil {
		return "", err
	}
	role, certificate := s.State.Roles[s.Self], k.Distro.State().Certificate
	spec.Renew, spec.MayStop = k.renews(certificate), certificate.Over(time.Now()) // then it serves nobody any more
	if role.IsMaster() {
		spec.TokenEpoch = roles.EnrolmentEpoch(s.View)
		// A revocation replaces the agent token. A recovery of the ledger can replace it, or return to an earlier one.
		spec.AgentTokenReplaced = spec.TokenEpoch > 0 || note.Generation > 0
	}
	var missing error // told last: it holds nothing else up
	if err := k.Staged(ctx, role, func() error {
		*asked = true
		err := k.Distro.Apply(ctx, spec)
		if errors.Is(err, k3s.ErrIncomplete) {
			missing, err = err, nil
		}
		if err == nil && (spec.Anew || k.begun.IsZero()) {
			k.begun = time.Now()
		}
		return err
	}); err != nil {
		return "", err
	}
	if turn, err = k.restart(ctx, s, spec); err != nil {
		return "", err
	}
	now := k.Distro.State()
	if role.IsMaster() {
		if err := k.Data.flushKeys(now); err != nil {
			return turn, err
		}
	}
	if k.home.steady(spec.NodeIP, now) {
		if err := k.Data.ready(note, spec.NodeIP); err != nil {
			return turn, err
		}
	}
	if err := k.announce(ctx, s, now); err != nil {
		return turn, err
	}
	return turn, missing
}

// spec is what K3s is to be on this node, or why it cannot be said yet.
func (k *Kubernetes) spec(ctx context.Context, s *site.Snapshot) (k3s.Spec, string, error) {
	complete, wait, err := k.MasterSettings.Complete(ctx, s, k.Config)
	if err != nil || wait != "" {
		return k3s.Spec{}, wait, err
	}
	in := situation{
		self: s.Self, state: s.State, config: complete, nodeIP: s.State.Addresses[s.Self],
		live: s.LiveServer(), running: k.Distro.State().Running, hasDatastore: k3s.HoldsDatastore(),
		masters: MasterNames(s.State, k.Name), coordinator: k.coordinator(),
		shared: s.State.Policy.VIP,
	}
	if !s.OnMesh {
		if in.nodeIP, err = k.home.find(k.Place); err != nil {
			return k3s.Spec{}, "", err
		}
		in.lanLink, in.lans = k.home.link, lans(s)
	}
	if in.agentToken, err = k.Secrets.Open(s.View, roles.SecretAgentToken); err != nil {
		return k3s.Spec{}, "", err
	}
	// A worker never holds the server token: it could make itself a master.
	if s.State.Roles[s.Self].IsMaster() {
		if in.serverToken, err = k.Secrets.Open(s.View, roles.SecretServerToken); err != nil {
			return k3s.Spec{}, "", err
		}
	}
	spec, why := in.spec()
	return spec, why, nil
}

// coordinator names the coordinator in a sentence.
func (k *Kubernetes) coordinator() string {
	if id, known := k.Ledger.Coordinator(); known {
		return k.Name(site.NodeID(id))
	}
	return "(none is elected)"
}

// home is the address that Kubernetes knows this node by: in the mesh or, off it, on the LAN. Etcd knows a master by
// the one that it joined with, and K3s refuses to start under another (history S19).
type home struct {
	link    string // with the address on the LAN
	address netip.Addr
	since   time.Time // when this node has been Ready under it
}

// find returns the address on the LAN. A link that is down for a moment changes nothing.
func (h *home) find(place Place) (netip.Addr, error) {
	address, link, err := place.LANAddress()
	if link != "" {
		h.link = link
	}
	return address, err
}

// homeSteady is how long a node must be Ready under an address before it is the one that Kubernetes knows it by. While
// a machine starts it may have another for a moment.
const homeSteady = 20 * time.Second

// steady tells whether this node has been Ready under that address for long enough.
func (h *home) steady(address netip.Addr, now k3s.State) bool {
	if h.address != address || !now.NodeReady {
		h.address, h.since = address, time.Now()
		return false
	}
	return time.Since(h.since) >= homeSteady
}
