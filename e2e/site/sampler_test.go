package site

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	sampleInterval = 50 * time.Millisecond
	// sampleTimeout ends a connection attempt before its first retransmission.
	sampleTimeout = 900 * time.Millisecond
	// steadySamples is how many consecutive samples must succeed for a recovery. A dead endpoint among two is missed
	// once in a million times.
	steadySamples = 20
)

// sampler repeats a check at a fixed rate. Unlike a requestProbe, it does not wait for the previous result, so it
// measures an outage more finely than the timeout.
type sampler struct {
	mu      sync.Mutex
	samples []sample
}

type sample struct {
	start time.Time
	err   error
}

var errSamplePending = errors.New("no response yet")

// sampledOutage lasts from the first failed sample to the first of steadySamples successful ones.
type sampledOutage struct {
	start, end time.Time
	// relapse is the first failure after the end, if any.
	relapse error
}

// startSampler runs check until ctx is done.
func (s *testSite) startSampler(ctx context.Context, check func(context.Context) error) *sampler {
	p := &sampler{}
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() {
		for tick := time.Tick(sampleInterval); ctx.Err() == nil; <-tick {
			p.mu.Lock()
			i := len(p.samples)
			p.samples = append(p.samples, sample{time.Now(), errSamplePending})
			p.mu.Unlock()
			running.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
				defer cancel()
				err := check(ctx)
				p.mu.Lock()
				defer p.mu.Unlock()
				p.samples[i].err = err
			})
		}
	})
	return p
}

// finished returns the samples that began after t, up to the first that has no result yet.
func (p *sampler) finished(t time.Time) (samples []sample) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.samples {
		if errors.Is(s.err, errSamplePending) {
			break
		}
		if s.start.After(t) {
			samples = append(samples, s)
		}
	}
	return samples
}

func (s sample) hasFailed() bool { return s.err != nil }

// checkSteady checks that the latest steadySamples samples have succeeded.
func (p *sampler) checkSteady() error {
	samples := p.finished(time.Time{})
	if len(samples) < steadySamples {
		return errSamplePending
	}
	var errs error
	for _, s := range samples[len(samples)-steadySamples:] {
		errs = errors.Join(errs, s.err)
	}
	return errs
}

// outageAfter returns the first outage after t, or an error until that has begun and ended.
func (p *sampler) outageAfter(t time.Time) (sampledOutage, error) {
	samples := p.finished(t)
	first := slices.IndexFunc(samples, sample.hasFailed)
	if first < 0 {
		return sampledOutage{}, errors.New("it has not failed yet")
	}
	last := first
	for i := first; i < len(samples) && i <= last+steadySamples; i++ {
		if samples[i].hasFailed() {
			last = i
		}
	}
	after := samples[last+1:]
	if len(after) < steadySamples {
		return sampledOutage{}, samples[last].err
	}
	o := sampledOutage{start: samples[first].start, end: after[0].start}
	if i := slices.IndexFunc(after, sample.hasFailed); i >= 0 {
		o.relapse = after[i].err
	}
	return o, nil
}

// checkAddress returns a check that some kernel answers at an address. It connects to a closed port, so no process or
// Service is involved.
func checkAddress(netNS, address string) func(context.Context) error {
	return func(ctx context.Context) error {
		conn, err := dialFrom(netNS)(ctx, "tcp", net.JoinHostPort(address, "9"))
		if err == nil {
			return conn.Close()
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		}
		return err
	}
}

// checkURL returns a check that a request on a new connection succeeds.
func checkURL(netNS, url string) func(context.Context) error {
	client := newProbeClient(netNS)
	return func(ctx context.Context) error { return requestOK(ctx, client, url) }
}
