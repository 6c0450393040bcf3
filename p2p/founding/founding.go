package founding

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// Founding runs the bootstrap protocol for this node, and answers other founders until it is closed. It is safe for
// concurrent use.
type Founding struct {
	cfg       Config
	self      string
	log       *slog.Logger
	transport *transport
	inbox     chan envelope
	ctx       context.Context // cancelled by Close or by a disk error
	stop      context.CancelCauseFunc
	done      chan struct{} // closed when the loop exits
	ready     chan struct{} // closed once the certificate is persisted

	mu       sync.Mutex
	stepper  *Stepper
	blockers condition.List
}

// Host is the part of *p2p.Host that a founding uses.
type Host interface {
	Handle(proto protocol.ID, need p2p.Access, fn func(s network.Stream))
	RemoveHandler(proto protocol.ID)
	Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error)
}

// Config configures a [Founding]. All fields except Propose, Log and Repairs are required.
type Config struct {
	// Dir is the ledger's directory. Promises, votes and the certificate are stored alongside the Raft log and are
	// wiped with it.
	Dir      string
	Identity *identity.Identity
	Host     Host

	// Alive returns the peers that gossip currently reports as alive.
	Alive func() []peer.ID

	// Propose returns the genesis record that this node would propose now, or nil and the reasons. present lists the
	// eligible founders, and is nil until a roll call completes. The Founding fills in Version, Site and Proposer, and
	// sorts Founders and Masters.
	//
	// Propose is called on every tick. It must not block, and must return the same record on all nodes with the same
	// view. It is nil on a member of a site, which only helps other nodes reach an outcome.
	Propose func(present []string) (*Genesis, condition.List)

	Log     *slog.Logger // nil: slog.Default
	Repairs repair.Journal

	write func(path string, data []byte) error // tests inject power cuts
}

// New loads the persisted state and starts the protocol.
func New(cfg Config) (*Founding, error) {
	hasNetwork := cfg.Host != nil && cfg.Alive != nil
	if cfg.Dir == "" || cfg.Identity == nil || !hasNetwork {
		return nil, errors.New("founding: Dir, Identity, Host and Alive are required")
	}
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	if cfg.write == nil {
		cfg.write = writeState
	}
	if err := repairFiles(cfg); err != nil {
		cfg.Log.Error("failed to repair the bootstrap state", "error", err)
	}
	incarnation, err := Incarnation(cfg.Dir)
	if err != nil {
		return nil, err
	}
	state, err := readState(filepath.Join(cfg.Dir, stateFile))
	if err != nil {
		return nil, err
	}
	f := &Founding{
		cfg: cfg, self: cfg.Identity.ID().String(), log: cfg.Log.With("component", "founding"),
		inbox: make(chan envelope), done: make(chan struct{}), ready: make(chan struct{}),
	}
	f.ctx, f.stop = context.WithCancelCause(context.Background())
	f.stepper = StepperConfig{
		Self: f.self, Incarnation: incarnation, IsMember: cfg.Propose == nil,
		Sign: cfg.Identity.Sign, Verify: identity.Verify,
	}.newStepper(state)
	if state.Founded != nil {
		close(f.ready)
	}
	f.transport = newTransport(f.ctx, cfg.Host, f.log, f.inbox)
	cfg.Host.Handle(genesisProtocol, p2p.AccessAdmitted, f.transport.WrapHandler(f.transport.receive))
	go f.loop()
	return f, nil
}

// Run blocks until the site's certificate is complete and persisted, and returns it. It fails if ctx is done, the
// Founding is closed, or a promise or vote cannot be persisted. After a disk error, close the Founding and create a new
// one, which resumes from the persisted state.
func (f *Founding) Run(ctx context.Context) (Certificate, error) {
	select {
	case <-f.ready:
		c, _ := f.Certificate()
		return c, nil
	case <-ctx.Done():
		return Certificate{}, fmt.Errorf("bootstrap site: %w", ctx.Err())
	case <-f.ctx.Done():
		return Certificate{}, fmt.Errorf("bootstrap site: %w", context.Cause(f.ctx))
	}
}

// WaitReasons returns the conditions that delay the bootstrap. The list is empty once the bootstrap is complete, or if
// this node does not participate.
func (f *Founding) WaitReasons() condition.List {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.WaitReasons(f.blockers)
}

// HasPromised reports whether this node has promised to join an undecided attempt. If so, it must not join another
// site.
func (f *Founding) HasPromised() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.HasPromised()
}

// Certificate returns the certificate of the site that this node helped to bootstrap, if any.
func (f *Founding) Certificate() (Certificate, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.Founded()
}

// Blocked returns the stalled attempt that this node has promised to join. It returns [ErrNotPromised] if there is
// none, and another error while a quorum of the attempt's masters seems reachable.
func (f *Founding) Blocked() (BlockedAttempt, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.blocked()
}

// Abandon withdraws this node's promise to an attempt whose masters are lost. The node rejects the attempt from then
// on, regardless of its outcome: if its masters have founded the site, or return and do so, there will be two sites. It
// returns the errors of [Founding.Blocked], or a disk error.
func (f *Founding) Abandon(site string) error {
	var refused error
	err := f.execute(func() { refused = f.stepper.abandon(site) })
	if err != nil {
		f.stop(err)
	}
	return errors.Join(refused, err)
}

var errClosed = errors.New("site bootstrap was stopped")

// Close stops the protocol. Promises remain in force.
func (f *Founding) Close() {
	f.cfg.Host.RemoveHandler(genesisProtocol)
	f.stop(errClosed)
	<-f.done
	f.transport.Stop()
	f.transport.Wait()
}

func (f *Founding) loop() {
	defer close(f.done)
	ticker := time.NewTicker(TickInterval)
	defer ticker.Stop()
	var cache peerNameCache
	for f.ctx.Err() == nil {
		var fn func()
		tick, idle := ticker.C, f.isIdle()
		if idle {
			tick = nil
		}
		select {
		case <-f.ctx.Done():
			return
		case env := <-f.inbox:
			if idle {
				alive := cache.names(f.cfg.Alive())
				fn = func() { f.stepper.Tick(alive, nil); f.stepper.machine.Step(env.Peer, env.Message) }
				break
			}
			fn = func() { f.stepper.machine.Step(env.Peer, env.Message) }
		case <-tick:
			alive := cache.names(f.cfg.Alive())
			offer, blockers := f.propose()
			fn = func() {
				f.blockers = blockers
				f.stepper.Tick(alive, offer)
			}
		}
		if err := f.execute(fn); err != nil {
			f.log.Error("site bootstrap failed", "error", err)
			f.stop(err)
		}
	}
}

// isIdle reports whether the node has no work until a message arrives.
func (f *Founding) isIdle() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.IsIdle()
}

// peerNameCache caches the string form of the live peers' IDs, which are needed ten times a second and rarely change.
type peerNameCache struct {
	peers  []peer.ID
	cached []string
}

func (s *peerNameCache) names(peers []peer.ID) []string {
	if !slices.Equal(s.peers, peers) {
		s.peers, s.cached = slices.Clone(peers), make([]string, len(peers))
		for i, id := range peers {
			s.cached[i] = id.String()
		}
	}
	return s.cached
}

func (f *Founding) propose() (*Genesis, condition.List) {
	if f.cfg.Propose == nil {
		return nil, nil
	}
	f.mu.Lock()
	present := f.stepper.Present()
	f.mu.Unlock()
	g, blockers := f.cfg.Propose(present)
	if g == nil {
		return nil, blockers
	}
	offer := *g
	offer.Version, offer.Proposer = GenesisVersion, f.self
	if offer.Site == "" {
		offer.Site = randomHex(siteIDBytes) // unique per attempt, so an aborted one can be rejected permanently
	}
	offer.Founders, offer.Masters = slices.Clone(offer.Founders), slices.Clone(offer.Masters)
	slices.Sort(offer.Founders)
	slices.Sort(offer.Masters)
	if err := offer.validate(); err != nil {
		return nil, append(blockers, condition.FoundingProposalInvalid.New("error", err))
	}
	return &offer, blockers
}

// execute runs fn on the state machine, persists the new state and only then sends the resulting messages.
func (f *Founding) execute(fn func()) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
	out, err := f.stepper.Output()
	if err != nil {
		return err
	}
	if out.State != nil {
		if err := f.cfg.write(filepath.Join(f.cfg.Dir, stateFile), out.State); err != nil {
			return fmt.Errorf("save bootstrap state: %w", err)
		}
		f.signalFounded()
	}
	for _, env := range out.Send {
		f.transport.enqueue(env)
	}
	return nil
}

func (f *Founding) signalFounded() {
	c, ok := f.stepper.Founded()
	if !ok {
		return
	}
	select {
	case <-f.ready:
	default:
		f.log.Info("site bootstrapped", "site", c.Genesis.Site, "founders", len(c.Genesis.Founders),
			"masters", c.Genesis.Masters)
		close(f.ready)
	}
}
