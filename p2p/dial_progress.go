package p2p

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/peer"
)

// ErrSlowPeer means that [Host.Connect] timed out although the peer completed a QUIC handshake. The peer is running, so
// one of the two ends is overloaded.
var ErrSlowPeer = errors.New("the peer responded too slowly")

// pendingDials tracks the calls of [Host.Connect]. The swarm dials a peer's other addresses when the first takes too
// long. If that is because a machine is busy, each further handshake makes it busier.
type pendingDials struct {
	byPeer sync.Map // *dialProgress by peer.ID
}

// dialProgress is shared by the dials of one peer's addresses.
type dialProgress struct {
	responded atomic.Bool
	refused   atomic.Bool   // the peer has proved its identity, and then closed the connection
	admitting chan struct{} // a lock, held during admission over QUIC and after its success
	failed    chan struct{} // closed once an admission over QUIC has failed
	failOnce  sync.Once
}

func newDialProgress() *dialProgress {
	return &dialProgress{admitting: make(chan struct{}, 1), failed: make(chan struct{})}
}

// begin tracks the dials of p until end is called.
func (d *pendingDials) begin(p peer.ID) (progress *dialProgress, end func()) {
	stored, _ := d.byPeer.LoadOrStore(p, newDialProgress())
	return stored.(*dialProgress), func() { d.byPeer.CompareAndDelete(p, stored) }
}

// get returns the progress of the dials of p. A dial that libp2p started itself has its own.
func (d *pendingDials) get(p peer.ID) *dialProgress {
	if stored, ok := d.byPeer.Load(p); ok {
		return stored.(*dialProgress)
	}
	return newDialProgress()
}

func (p *dialProgress) lock(ctx context.Context) error {
	select {
	case p.admitting <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *dialProgress) unlock() { <-p.admitting }

// fail releases the lock after a failed admission.
func (p *dialProgress) fail() {
	p.failOnce.Do(func() { close(p.failed) })
	p.unlock()
}

// waitForQUIC blocks during the peer's first admission over QUIC. If that succeeds, the swarm cancels ctx. It does not
// wait for a second one: where a middlebox drops UDP after the handshake, two would take longer than DialTimeout.
func (p *dialProgress) waitForQUIC(ctx context.Context) error {
	select {
	case p.admitting <- struct{}{}:
		p.unlock()
	case <-p.failed:
	case <-ctx.Done():
	}
	return ctx.Err()
}
