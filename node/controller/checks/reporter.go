package checks

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Protocol carries a node's [health.Report] to a master, which answers a worker with its [health.Evaluation].
const Protocol protocol.ID = "/muster/health/1"

const (
	exchangeTimeout = 5 * time.Second
	maxMessageSize  = 256 << 10 // bytes
	// maxEagerMembers is the size up to which workers ask more often while their site changes or is degraded. In a
	// larger site, that would load the masters just when they are busy.
	maxEagerMembers = 8
)

// Mesh is the control plane; *p2p.Host implements it.
type Mesh interface {
	Open(ctx context.Context, p peer.ID, proto protocol.ID) (network.Stream, error)
}

// Reporter sends the results of the node's checks to the masters. It uses the connections that the node keeps anyway.
type Reporter struct {
	Monitor *Monitor
	Mesh    Mesh

	attempts map[roles.NodeID]*attempt
}

// attempt is the last exchange with a master.
type attempt struct {
	at time.Time
	// key changes when another exchange is due at once.
	key string
	err error
}

// Reconcile implements [controller.Reconciler]. It returns no error, because the masters report a silent node.
func (r *Reporter) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	report := r.Monitor.report(s)
	isEager := len(s.State.Members) <= maxEagerMembers
	isPolling := isEager && r.Monitor.Health().Verdict() != api.SiteHealthy
	attempts := map[roles.NodeID]*attempt{}
	var exchanges sync.WaitGroup
	for _, id := range s.State.Masters() {
		f, isOnline := s.LiveFacts(id)
		if id == s.Self || !isOnline {
			continue
		}
		next := &attempt{at: time.Now()}
		if isEager { // a master whose phase changes may have restarted, and lost the last report
			next.key = fmt.Sprint(report.Fingerprint(), f.Phase, countOnline(s))
		}
		if last := r.attempts[id]; last != nil && last.key == next.key && !last.isDue(isPolling) {
			attempts[id] = last
			continue
		}
		attempts[id] = next
		exchanges.Go(func() { next.err = r.exchange(ctx, id, report) })
	}
	exchanges.Wait()
	r.attempts = attempts
	if isPolling {
		return controller.Result{Next: health.RetryInterval}, nil
	}
	return controller.Result{}, nil
}

func (a *attempt) isDue(isPolling bool) bool {
	const slack = time.Second // the loop's timer may fire just before the interval has passed
	if isPolling || a.err != nil {
		return time.Since(a.at) >= health.RetryInterval-slack
	}
	return time.Since(a.at) >= health.ReportInterval-slack
}

func countOnline(s *site.Snapshot) (online int) {
	for _, m := range s.State.Members {
		if s.IsOnline(m.ID) {
			online++
		}
	}
	return online
}

func (r *Reporter) exchange(ctx context.Context, master roles.NodeID, report health.Report) error {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	id, err := site.PeerOf(master)
	if err != nil {
		return err
	}
	stream, err := r.Mesh.Open(ctx, id, Protocol)
	if err != nil {
		return err
	}
	defer stream.Close()
	defer context.AfterFunc(ctx, func() { _ = stream.Reset() })() // unblocks a pending read
	if err := wire.WriteMessage(stream, report); err != nil {
		return err
	}
	var answer *health.Evaluation
	if err := wire.ReadMessage(bufio.NewReader(stream), maxMessageSize, &answer); err != nil || answer == nil {
		return err
	}
	r.Monitor.adopt(master, *answer)
	return nil
}

// adopt stores a master's evaluation. A worker stays with one master, so that its verdict does not alternate.
func (m *Monitor) adopt(master roles.NodeID, e health.Evaluation) {
	s, _ := m.Site.Snapshot() // liveness needs no record
	m.mu.Lock()
	defer m.mu.Unlock()
	isCurrent := time.Since(m.answer.at) < evaluationLifetime && s.IsOnline(m.answeredBy)
	if isCurrent && master != m.answeredBy {
		return
	}
	if !isCurrent || !reflect.DeepEqual(e, m.answer.value) {
		m.Wake.Notify()
	}
	m.answer = timed[health.Evaluation]{e, time.Now()}
	m.answeredBy = master
}

// HandleStream serves [Protocol].
func (m *Monitor) HandleStream(stream network.Stream) {
	defer stream.Close()
	if err := m.serve(stream); err != nil {
		m.Log.Debug("cannot receive a node's checks", "peer", stream.Conn().RemotePeer().String(), "error", err)
	}
}

func (m *Monitor) serve(stream network.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(exchangeTimeout)); err != nil {
		return err
	}
	_, state, _ := m.Site.Decisions() // a role that cannot be read is not a master's
	if !state.Roles[site.NodeID(stream.Conn().LocalPeer())].IsMaster() {
		return errors.New("this node is not a master")
	}
	var report health.Report
	if err := wire.ReadMessage(bufio.NewReader(stream), maxMessageSize, &report); err != nil {
		return err
	}
	from := site.NodeID(stream.Conn().RemotePeer())
	isFromMaster := state.Roles[from].IsMaster()
	if m.receive(from, report.Bounded(isFromMaster)) {
		m.Wake.Notify()
	}
	if isFromMaster {
		return wire.WriteMessage(stream, nil)
	}
	return wire.WriteMessage(stream, m.currentEvaluation())
}
