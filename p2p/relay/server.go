package relay

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/gorilla/websocket"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-yamux/v5"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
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

// Server is a relay. It implements [witness.Relay], and knows only who is connected.
type Server struct {
	deny                    []peer.ID
	log                     *slog.Logger
	tasks                   *p2p.TaskGroup
	machineSlots, callSlots *connlimit.Limiter
	specs                   []witness.Spec // set by Handler

	mu       sync.Mutex
	machines map[peer.ID]*machine
}

// machine is a registered machine's session.
type machine struct {
	session      *yamux.Session
	source       netip.Addr
	calls        *p2p.Limiter
	registration Registration              // guarded by Server.mu
	rates        map[peer.ID]*rate.Limiter // by caller; guarded by Server.mu
}

// NewServer returns a relay that rejects every request from the keys in deny.
func NewServer(deny []peer.ID, log *slog.Logger) *Server {
	return &Server{
		deny: deny, log: log, tasks: p2p.NewTaskGroup(context.Background()), machines: map[peer.ID]*machine{},
		machineSlots: connlimit.New(maxMachines, nil), callSlots: connlimit.New(maxCalls, nil),
	}
}

// Handler implements [witness.Relay].
func (s *Server) Handler(specs []witness.Spec, next http.Handler) http.Handler {
	s.specs = specs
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

// Close disconnects all clients, and waits for the server's goroutines.
func (s *Server) Close() {
	s.tasks.Stop()
	s.tasks.Wait()
}

func (s *Server) serve(c *conn) {
	defer c.Close()
	defer context.AfterFunc(s.tasks.Ctx, func() { _ = c.Close() })()
	h, err := s.authenticate(c)
	if err == nil {
		switch h.Op {
		case opRegister:
			err = s.serveMachine(c, h)
		case opList:
			err = c.send(reply{Machines: s.list(h.ID)})
		case opCall:
			err = s.serveCall(c, h)
		case opDenied:
			err = c.send(reply{Denied: s.deniedAmong(h.Keys)})
		default:
			err = ErrInvalid
		}
	}
	if reason, rejected := errors.AsType[Error](err); rejected {
		s.log.Debug("rejected relay request", "peer", h.ID.String(), "from", c.RemoteAddr().String(), "error", err)
		_ = c.send(reply{Error: reason}) // the client may have disconnected
	}
}

// authenticate returns the client's hello, if it is signed for this relay and this connection.
func (s *Server) authenticate(c *conn) (h hello, err error) {
	nonce := rand.Text()
	_ = c.SetReadDeadline(time.Now().Add(handshakeTimeout)) // if it fails, so does the read
	if err := c.send(challenge{Nonce: nonce}); err != nil {
		return h, err
	}
	if c.receive(&h, maxMessageSize) != nil {
		return h, ErrInvalid
	}
	transcript := h.transcript(s.specs[0].Key(), nonce)
	isDialled := func(own witness.Spec) bool { return own.Address == h.Address }
	switch {
	case identity.Verify(h.ID, helloContext, transcript, h.Signature) != nil, !h.Registration.isValid():
		return h, ErrInvalid
	case h.Address != "" && !slices.ContainsFunc(s.specs, isDialled):
		return h, ErrAddress
	case slices.Contains(s.deny, h.ID):
		return h, ErrDenied
	case h.Op == opRegister && !hmac.Equal(h.Proof, s.specs[0].ProvePass(transcript)):
		return h, ErrPass
	}
	return h, nil
}

// deniedAmong returns those of keys that the relay denies.
func (s *Server) deniedAmong(keys []peer.ID) []peer.ID {
	return slices.DeleteFunc(keys, func(key peer.ID) bool { return !slices.Contains(s.deny, key) })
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
		session: session, source: slot.Source, registration: h.Registration,
		calls: p2p.NewLimiter(maxCallsPerMachine, maxCallsPerCaller), rates: map[peer.ID]*rate.Limiter{},
	}
	s.add(h.ID, m)
	defer s.remove(h.ID, m)
	for {
		stream, err := session.AcceptStream()
		if err != nil {
			return err
		}
		s.update(m, stream)
	}
}

// add replaces any earlier session, which a router may have dropped silently.
func (s *Server) add(id peer.ID, m *machine) {
	s.mu.Lock()
	old := s.machines[id]
	s.machines[id] = m
	s.mu.Unlock()
	if old != nil {
		_ = old.session.Close() // never fails
	}
}

func (s *Server) remove(id peer.ID, m *machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.machines[id] == m {
		delete(s.machines, id)
	}
}

// update reads a machine's new registration from stream.
func (s *Server) update(m *machine, stream *yamux.Stream) {
	defer stream.Close()
	_ = stream.SetDeadline(time.Now().Add(handshakeTimeout)) // never fails
	var registration Registration
	var r reply
	if decode(stream, &registration, maxMessageSize) != nil || !registration.isValid() {
		r.Error = ErrInvalid
	} else {
		s.mu.Lock()
		m.registration = registration
		s.mu.Unlock()
	}
	_ = json.NewEncoder(stream).Encode(r) // without a reply, the machine reconnects
}

func (s *Server) list(caller peer.ID) (all []Machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, m := range s.machines {
		if r := m.registration; slices.Contains(r.Callers, caller) {
			all = append(all, Machine{ID: id, Tag: r.Tag, Counter: r.Counter, Source: m.source})
		}
	}
	return all
}

// lookup returns the session of a machine that accepts calls from caller.
func (s *Server) lookup(id, caller peer.ID) (*machine, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch m := s.machines[id]; {
	case m == nil:
		return nil, ErrAbsent
	case !slices.Contains(m.registration.Callers, caller):
		return nil, ErrRefused
	default:
		return m, nil
	}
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
