package relay

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-yamux/v5"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/p2p/witness"
)

// Machines and calls have their own slots, so they take none from the witness. One address can hold half of each (see
// package connlimit), which is generous because carriers put many sites behind one address. A slot is never evicted.
const (
	maxMachines = 16384
	maxCalls    = 2048
	// maxCallsPerCaller keeps one user from taking all of a machine's calls.
	maxCallsPerCaller = maxCallsPerMachine / 4
	// callerRate keeps one user from using up a machine's callRate. Faster calls are delayed.
	callerRate = callRate / 2

	copyBufferSize = 16 << 10
)

// Server is a relay, and the witness that shares its port, key and roster.
type Server struct {
	log                     *slog.Logger
	spec                    witness.Spec
	tasks                   *p2p.TaskGroup
	machineSlots, callSlots *connlimit.Limiter
	quotas                  quotas
	started                 time.Time
	witness                 *witness.Server
	closers                 []io.Closer
	roster                  atomic.Pointer[roster.Index]

	stateMu   sync.Mutex // taken before mu
	state     state
	stateFile repair.Spare
	isUnsaved bool // the last write failed

	mu         sync.Mutex
	clients    map[*conn]peer.ID
	machines   map[peer.ID]sessions // never empty
	rejections map[peer.ID]rejection
}

// newServer returns a relay with an empty roster and no witness.
func newServer(spec witness.Spec, log *slog.Logger) *Server {
	s := &Server{
		log: log, spec: spec, tasks: p2p.NewTaskGroup(context.Background()), started: time.Now(),
		machineSlots: connlimit.New(maxMachines, nil), callSlots: connlimit.New(maxCalls, nil), quotas: newQuotas(),
		clients: map[*conn]peer.ID{}, machines: map[peer.ID]sessions{}, rejections: map[peer.ID]rejection{},
	}
	s.roster.Store(roster.NewIndex(roster.Roster{}))
	return s
}

// handler serves the relay's route, and passes other requests to next.
func (s *Server) handler(next http.Handler) http.Handler {
	upgrader := websocket.Upgrader{ReadBufferSize: readBufferSize, WriteBufferPool: &writeBuffers}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != path {
			next.ServeHTTP(w, r)
			return
		}
		ws, err := upgrader.Upgrade(w, r, nil)
		if err != nil {
			return // Upgrade has responded
		}
		// Returning frees the HTTP server's buffers and the stack of the TLS handshake.
		if !s.tasks.Go(func() { s.serve(newConn(ws)) }) {
			_ = ws.Close()
		}
	})
}

// Close disconnects all clients, waits for the server's goroutines, and releases its directory.
func (s *Server) Close() (err error) {
	s.tasks.Stop()
	s.tasks.Wait()
	for _, c := range slices.Backward(s.closers) {
		err = errors.Join(err, c.Close())
	}
	return err
}

func (s *Server) serve(c *conn) {
	defer c.Close()
	defer context.AfterFunc(s.tasks.Ctx, func() { _ = c.Close() })()
	h, err := s.authenticate(c)
	if err == nil {
		err = s.handle(c, h)
	}
	reason, rejected := errors.AsType[Error](err)
	if !rejected {
		return
	}
	s.log.Debug("rejected relay request", "peer", h.ID.String(), "from", c.RemoteAddr().String(), "error", err)
	if h.Op == opRegister && reason != ErrInvalid && reason != ErrDenied {
		s.recordRejection(h.ID, rejection{h.Registration, connlimit.IPOf(c.RemoteAddr()), reason, time.Now()})
	}
	_ = c.send(reply{Error: reason}) // the client may have disconnected
}

// authenticate returns the client's hello, if it is signed for this relay and this connection.
func (s *Server) authenticate(c *conn) (h hello, _ error) {
	nonce := rand.Text()
	_ = c.SetReadDeadline(time.Now().Add(handshakeTimeout)) // if it fails, so does the read
	if err := c.send(challenge{Nonce: nonce}); err != nil {
		return h, err
	}
	if c.receive(&h, maxMessageSize) != nil {
		return h, ErrInvalid
	}
	transcript := h.transcript(s.spec.Key(), nonce)
	switch {
	case identity.Verify(h.ID, helloContext, transcript, h.Signature) != nil, !h.Registration.isValid():
		return h, ErrInvalid
	case h.Address != "" && h.Address != s.spec.Address:
		return h, ErrAddress
	}
	return h, nil
}

// handle performs an authenticated client's operation.
func (s *Server) handle(c *conn, h hello) error {
	release, err := s.admit(c, h.ID)
	if err != nil {
		return err
	}
	defer release()
	switch h.Op {
	case opRegister:
		return s.serveMachine(c, h)
	case opRoster, opCompare:
		return s.serveRoster(c, h)
	case opList:
		return c.send(reply{Machines: slices.DeleteFunc(s.list(h.ID), Filter{h.Tags, h.Keys}.omits)})
	case opFind:
		return c.send(reply{Machines: s.find(h.ID, h.Tags), Uptime: int(time.Since(s.started).Seconds())})
	case opCall:
		return s.serveCall(c, h)
	case opDenied:
		return c.send(reply{Denied: s.deniedAmong(h.Keys)})
	}
	return ErrInvalid
}

// promote moves an authorized connection from the witness's slots to one of slots.
func promote(c *conn, slots *connlimit.Limiter) (*connlimit.Slot, bool) {
	slot := &connlimit.Slot{Source: connlimit.IPOf(c.RemoteAddr())}
	if !slots.Acquire(slot) {
		return nil, false
	}
	connlimit.Detach(c.Conn)
	c.idleTimeout = idleTimeout
	return slot, true
}

// serveMachine registers a machine until its session ends.
func (s *Server) serveMachine(c *conn, h hello) error {
	account, node, ok := admitMachine(s.roster.Load(), h.ID, h.Registration)
	if !ok {
		return ErrUnlisted
	}
	release, ok := s.quotas.acquireSession(account, node)
	if !ok {
		return ErrFull
	}
	defer release()
	slot, ok := promote(c, s.machineSlots)
	if !ok {
		return ErrFull
	}
	defer slot.Release()
	if err := c.send(reply{}); err != nil {
		return err
	}
	session, err := yamux.Server(c, muxConfig(false), nil)
	if err != nil {
		return err
	}
	defer session.Close()
	m := &machine{
		session: session, source: slot.Source, node: node, account: account, registration: h.Registration,
		calls: p2p.NewLimiter(maxCallsPerMachine, maxCallsPerCaller), rates: map[peer.ID]*rate.Limiter{},
	}
	s.add(h.ID, m)
	defer s.remove(h.ID, m)
	for {
		stream, err := session.AcceptStream()
		if err != nil {
			return err
		}
		s.update(h.ID, m, stream)
	}
}

// update reads a machine's new registration from stream.
func (s *Server) update(id peer.ID, m *machine, stream *yamux.Stream) {
	defer stream.Close()
	_ = stream.SetDeadline(time.Now().Add(handshakeTimeout)) // never fails
	var registration Registration
	var r reply
	if decode(stream, &registration, maxMessageSize) != nil || !registration.isValid() {
		r.Error = ErrInvalid
	} else {
		s.mu.Lock()
		m.registration = registration
		s.readmit(id, m)
		s.mu.Unlock()
	}
	_ = json.NewEncoder(stream).Encode(r) // without a reply, the machine reconnects
}

// rateOf returns the limiter for one user's calls to a machine.
func (s *Server) rateOf(m *machine, caller peer.ID) *rate.Limiter {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m.rates[caller] == nil {
		if len(m.rates) >= MaxCallers { // the machine keeps changing its callers
			clear(m.rates)
		}
		m.rates[caller] = rate.NewLimiter(callerRate, maxCallsPerCaller)
	}
	return m.rates[caller]
}

// serveCall connects a caller to a machine until either closes the call.
func (s *Server) serveCall(c *conn, h hello) error {
	m, err := s.lookup(h.Machine, h.ID)
	if err != nil {
		return err
	}
	release, ok := m.calls.Acquire(h.ID)
	if !ok {
		return ErrFull
	}
	defer release()
	releaseQuota, ok := s.acquireCall(m, h.ID)
	if !ok {
		return ErrFull
	}
	defer releaseQuota()
	slot, ok := promote(c, s.callSlots)
	if !ok {
		return ErrFull
	}
	defer slot.Release()
	ctx, cancel := context.WithTimeout(s.tasks.Ctx, handshakeTimeout)
	defer cancel()
	if s.rateOf(m, h.ID).Wait(ctx) != nil {
		return ErrFull
	}
	stream, err := m.session.OpenStream(ctx)
	if err != nil {
		return ErrAbsent
	}
	defer stream.Close()
	if err := c.send(reply{}); err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { forward(c, stream) })
	forward(stream, c)
	return nil
}

// forward copies one direction of a call, and then closes both ends, because the other direction may be blocked on
// either. A write to a stream that the machine has closed would never return.
func forward(dst, src net.Conn) {
	_, _ = io.CopyBuffer(dst, src, make([]byte, copyBufferSize)) // the ends of the call detect an error themselves
	_, _ = dst.Close(), src.Close()
}
