package founding

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// Founding takes part in the creation of a site on behalf of this node, and answers other founders about it until it is
// closed. All methods may be called at the same time.
type Founding struct {
	cfg       Config
	self      string
	log       *slog.Logger
	transport *transport
	inbox     chan envelope
	ctx       context.Context // ends at Close, or when the disk fails
	stop      context.CancelCauseFunc
	done      chan struct{} // the loop has ended
	ready     chan struct{} // there is a certificate, on disk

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

// Config is what a founding is made of. All but Propose and Log are required.
type Config struct {
	// Dir is the ledger's directory: promises, votes and the certificate live
	// beside the Raft log and are wiped together with it.
	Dir      string
	Identity *identity.Identity
	Host     Host

	// Alive returns the peers that gossip sees alive now.
	Alive func() []peer.ID

	// Propose returns the record that this node would found a site with now, or
	// nil and why not. Present are those who may found with it,
	// nil as long as they have not been asked. Version, Site and Proposer are filled in,
	// Founders and Masters sorted. It is called on every tick, must not block,
	// and gives the same on every node that sees the same. It is nil on a node
	// that belongs to a site: that node only helps others to an outcome.
	Propose func(present []string) (*Genesis, condition.List)

	Log *slog.Logger // nil: slog.Default

	write func(path string, data []byte, perm os.FileMode) error // tests cut the power
}

// New picks up what the disk says and takes part from now on.
func New(cfg Config) (*Founding, error) {
	hasNetwork := cfg.Host != nil && cfg.Alive != nil
	if cfg.Dir == "" || cfg.Identity == nil || !hasNetwork {
		return nil, errors.New("founding: Dir, Identity, Host and Alive are required")
	}
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	if cfg.write == nil {
		cfg.write = durable.WriteFile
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

// Run returns the certificate of the site once it is complete and on this node's disk, at once if it was before. Its
// error is the context's, that the founding is closed, or why the disk did not take a promise or vote; then close this
// Founding and make a new one, which goes on from the disk.
func (f *Founding) Run(ctx context.Context) (Certificate, error) {
	select {
	case <-f.ready:
		c, _ := f.Certificate()
		return c, nil
	case <-ctx.Done():
		return Certificate{}, fmt.Errorf("found a site: %w", ctx.Err())
	case <-f.ctx.Done():
		return Certificate{}, fmt.Errorf("found a site: %w", context.Cause(f.ctx))
	}
}

// WaitReasons returns what the founding waits for; empty when a site is
// founded or this node takes no part.
func (f *Founding) WaitReasons() condition.List {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.WaitReasons(f.blockers)
}

// HasPromised says whether this node is bound to a founding attempt that has no
// outcome yet. Until it has one, the node may not join another site.
func (f *Founding) HasPromised() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.HasPromised()
}

// Certificate returns the certificate of the site that this node founded with
// others, if it did.
func (f *Founding) Certificate() (Certificate, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.Founded()
}

// Blocked says which attempt this node is bound to and cannot leave by itself. It is [ErrNotPromised] when there is
// none, and another error when the founding comes to its end without an operator.
func (f *Founding) Blocked() (BlockedAttempt, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.blocked()
}

// Abandon takes back this node's promise to that attempt, whose masters are gone.
// It is refused from then on, whatever comes of it: if its masters founded the
// site all the same, or return and do, there are two sites. Errors as Blocked's,
// or why the disk did not take it.
func (f *Founding) Abandon(site string) error {
	var refused error
	err := f.execute(func() { refused = f.stepper.abandon(site) })
	if err != nil {
		f.stop(err)
	}
	return errors.Join(refused, err)
}

var errClosed = errors.New("founding is closed")

// Close ends this node's part. What it promised stays promised.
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
			f.log.Error("founding stops", "error", err)
			f.stop(err)
		}
	}
}

// isIdle tells that only a message can give this node something to do.
func (f *Founding) isIdle() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stepper.IsIdle()
}

// peerNameCache spells the peers that are seen alive. It is asked ten times a second, and they rarely change.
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
		offer.Site = randomHex(siteIDBytes) // of each attempt, so that an aborted one can be refused for ever
	}
	offer.Founders, offer.Masters = slices.Clone(offer.Founders), slices.Clone(offer.Masters)
	slices.Sort(offer.Founders)
	slices.Sort(offer.Masters)
	if err := offer.validate(); err != nil {
		return nil, append(blockers, condition.FoundingProposalInvalid.New("error", err))
	}
	return &offer, blockers
}

// execute lets the machine act, and lets nobody know before the disk does.
func (f *Founding) execute(fn func()) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
	out, err := f.stepper.Output()
	if err != nil {
		return err
	}
	if out.State != nil {
		if err := f.cfg.write(filepath.Join(f.cfg.Dir, stateFile), out.State, 0o600); err != nil {
			return fmt.Errorf("save founding: %w", err)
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
		f.log.Info("site founded", "site", c.Genesis.Site, "founders", len(c.Genesis.Founders),
			"masters", c.Genesis.Masters)
		close(f.ready)
	}
}
