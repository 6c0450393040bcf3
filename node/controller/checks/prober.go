package checks

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// Probe tests one thing on its real path.
type Probe interface {
	// Probe is never called concurrently with itself. It returns the zero result if it cannot tell yet.
	Probe(context.Context, *site.Snapshot) health.Result
}

// Notifier is told when the state of a check may have changed.
type Notifier interface{ Notify() }

// timing is how often a probe runs, and how long it may take.
type timing struct{ interval, timeout, grace time.Duration }

func timingOf(name api.CheckName) timing {
	t := timing{interval: health.Interval, timeout: 20 * time.Second, grace: health.Grace}
	switch name {
	case api.CheckAddons: // it takes many requests, and other checks notice sooner if DNS or Ingress are down
		t.interval = 2 * time.Minute
	case api.CheckPodNetwork: // after a reboot, the first pods start while the node's short health check is already running
		t.interval = 10 * time.Second
		t.grace = health.SuccessLifetime - t.interval // a success lasts as long as that of any check
	case api.CheckCustom:
		t.timeout = CustomTimeout + health.RetryInterval
		t.grace = t.timeout
	}
	return t
}

// Prober runs one probe. It is not a controller, because no change of the site should start a probe or delay one.
type Prober struct {
	*health.Evidence

	name    api.CheckName
	probe   Probe
	timeout time.Duration
	wake    chan struct{}
}

// NewProber returns the prober of a check.
func NewProber(name api.CheckName, probe Probe) *Prober {
	t := timingOf(name)
	return &Prober{
		Evidence: health.NewEvidence(t.interval, t.grace),
		name:     name, probe: probe, timeout: t.timeout, wake: make(chan struct{}, 1),
	}
}

// trigger makes the next probe due.
func (p *Prober) trigger() {
	select {
	case p.wake <- struct{}{}:
	default: // already signalled
	}
}

// RunOnMachine runs a probe that needs no site, until ctx is cancelled. The probe gets a nil snapshot.
func (p *Prober) RunOnMachine(ctx context.Context, changed Notifier) { p.run(ctx, nil, changed) }

// run probes until ctx is cancelled and the current probe has returned.
func (p *Prober) run(ctx context.Context, source controller.SnapshotSource, changed Notifier) {
	if probe, holdsResources := p.probe.(interface{ Stop() }); holdsResources {
		defer probe.Stop()
	}
	var announced api.CheckState
	for {
		pause := time.Second
		var s *site.Snapshot
		if source != nil {
			s, _ = source.Snapshot() // an unreadable record fails the check of the node
		}
		if source == nil || s.IsFounded() {
			before := p.Result().State
			p.probeOnce(ctx, s)
			if state := p.Result().State; state != announced || state != before {
				announced = state
				changed.Notify()
			}
			pause = p.Pause()
		}
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		case <-time.After(pause):
		}
	}
}

// probeOnce records failures for as long as the probe is overdue. A system call on a hung disk ignores its context, and
// another probe would only hang beside it.
func (p *Prober) probeOnce(ctx context.Context, s *site.Snapshot) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	result := make(chan health.Result, 1)
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { result <- p.probe.Probe(ctx, s) })
	for {
		select {
		case r := <-result:
			p.Record(r)
			return
		case <-time.After(p.timeout):
			p.Record(health.ResultOf(p.overdue()))
		}
	}
}

func (p *Prober) overdue() condition.Condition {
	if p.name == api.CheckDisks {
		return condition.DiskUnresponsive.New("timeout", p.timeout)
	}
	return condition.CheckTimedOut.New("check", p.name, "timeout", p.timeout)
}
