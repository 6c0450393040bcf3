package failover

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/process"
)

const (
	// probeInterval is the time between probes of a silent node. They do not wait for each other.
	probeInterval = 250 * time.Millisecond
	// answeringInterval is the time between probes of a kubelet that answers. It logs each as a failed handshake.
	answeringInterval = 3 * time.Second
	// intenseProbing is how long a node is probed that often, and also at its LAN address. That address answers as soon
	// as a link returns, whereas the mesh must find its path again. Later on it could hide a broken mesh, or belong to
	// another machine.
	intenseProbing = 30 * time.Second
	// slowProbeInterval replaces probeInterval after intenseProbing.
	slowProbeInterval = time.Second
)

// Probe reports whether the machine at an address answers on its kubelet's port. It is called concurrently.
type Probe func(context.Context, netip.Addr) bool

// prober probes one node in the background, so that a slow API server does not interrupt the observation.
type prober struct {
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu         sync.Mutex
	answeredAt time.Time
	// silentFor adds up the intervals after unanswered probes. It therefore excludes any time for which this master was
	// frozen.
	silentFor time.Duration
}

// startProber probes a node until [prober.stop] is called or ctx is done. lan may be the zero address.
func startProber(ctx context.Context, probe Probe, address, lan netip.Addr) *prober {
	ctx, cancel := context.WithCancel(ctx)
	p := &prober{cancel: cancel}
	p.running.Go(func() { p.run(ctx, probe, address, lan) })
	return p
}

func (p *prober) run(ctx context.Context, probe Probe, address, lan netip.Addr) {
	for start := time.Now(); ctx.Err() == nil; {
		sentAt := time.Now()
		interval := slowProbeInterval
		p.send(ctx, probe, address)
		if time.Since(start) < intenseProbing {
			interval = probeInterval
			if lan.IsValid() {
				p.send(ctx, probe, lan)
			}
		}
		if process.Sleep(ctx, interval) == nil && p.endInterval(sentAt, interval) {
			_ = process.Sleep(ctx, answeringInterval) // the loop checks ctx
		}
	}
}

func (p *prober) send(ctx context.Context, probe Probe, address netip.Addr) {
	p.running.Go(func() {
		if probe(ctx, address) {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.answeredAt = time.Now()
			p.silentFor = 0
		}
	})
}

// endInterval reports whether the node has answered since start, and otherwise adds the interval to its silence.
func (p *prober) endInterval(start time.Time, interval time.Duration) (answered bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	answered = !p.answeredAt.Before(start)
	if !answered {
		p.silentFor += interval
	}
	return answered
}

// result returns the time of the last answer, if any, and for how long probes have gone unanswered since.
func (p *prober) result() (answeredAt time.Time, silentFor time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.answeredAt, p.silentFor
}

func (p *prober) stop() {
	p.cancel()
	p.running.Wait()
}
