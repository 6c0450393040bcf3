package relay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-yamux/v5"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/witness"
)

// MaxReconnectDelay is how long a machine may take to return after a relay's outage.
const MaxReconnectDelay = maxBackoff

const (
	// The delay before a reconnection is random, up to the length of the outage so far, within minBackoff and
	// maxBackoff. An outage ends only with a session that lasts stableSession.
	minBackoff    = 10 * time.Second
	maxBackoff    = 5 * time.Minute
	stableSession = time.Minute

	// callRate limits the calls per second that one relay can deliver, because each costs a TLS handshake.
	callRate, callBurst = 10, 32
)

// Listener keeps a machine registered with its relays, and accepts their calls. It implements [net.Listener], and is
// safe for concurrent use.
type Listener struct {
	client   Client
	onChange func()
	backoff  time.Duration // minBackoff, except in tests
	calls    chan net.Conn
	ctx      context.Context // cancelled by Close
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	updated  notify.Notifier // of registration

	mu           sync.Mutex
	registration Registration
	unregister   context.CancelFunc // nil while not registered
	status       []Status
}

// Status is the state of a machine's connection to one relay.
type Status struct {
	Relay     witness.Spec
	Connected bool
	// Err is why the last attempt failed. It is nil while connected, and until an attempt has failed.
	Err error
}

// NewListener returns a Listener that does nothing until [Listener.Register]. The specs must have distinct keys.
// onChange may be nil; it is called after [Listener.Status] has changed.
func NewListener(client Client, relays []witness.Spec, onChange func()) *Listener {
	l := &Listener{client: client, onChange: onChange, backoff: minBackoff, calls: make(chan net.Conn)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	for _, relay := range relays {
		l.status = append(l.status, Status{Relay: relay})
	}
	return l
}

// Register connects to every relay in the background, and reconnects until [Listener.Unregister]. Later calls update
// the registration, and cost nothing if it is unchanged. Callers beyond [MaxCallers] are dropped.
func (l *Listener) Register(r Registration) {
	r.Callers = slices.Clone(r.Callers[:min(len(r.Callers), MaxCallers)])
	slices.Sort(r.Callers)
	l.mu.Lock()
	defer l.mu.Unlock()
	if old := l.registration; r.Tag != old.Tag || r.Counter != old.Counter || !slices.Equal(r.Callers, old.Callers) {
		l.registration = r
		l.updated.Notify()
	}
	if l.unregister != nil || l.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(l.ctx)
	l.unregister = cancel
	for i, s := range l.status {
		l.wg.Go(func() { l.maintain(ctx, i, s.Relay) })
	}
}

// Unregister disconnects from every relay, which ends the calls in progress.
func (l *Listener) Unregister() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unregister != nil {
		l.unregister()
		l.unregister = nil
	}
	for i, s := range l.status {
		l.status[i] = Status{Relay: s.Relay}
	}
}

// Status returns the state of each relay, in the order given to [NewListener].
func (l *Listener) Status() []Status {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.status)
}

// Accept returns the next call. The caller is not authenticated.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case call := <-l.calls:
		return call, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Addr returns a placeholder.
func (*Listener) Addr() net.Addr { return &net.TCPAddr{} }

// Close unregisters the machine and waits for the listener's goroutines. It is idempotent.
func (l *Listener) Close() error {
	l.cancel()
	l.Unregister()
	l.wg.Wait()
	return nil
}

// maintain stays connected to one relay until ctx is done.
func (l *Listener) maintain(ctx context.Context, index int, relay witness.Spec) {
	var pings keepalive
	for outageStart := time.Now(); ; {
		registration, updated := l.current()
		conn, _, err := l.client.request(ctx, relay, hello{Op: opRegister, Registration: registration})
		if err == nil {
			l.setStatus(ctx, index, Status{Relay: relay, Connected: true})
			watched := watch(conn)
			err = fmt.Errorf("connection lost: %w", shortError{l.serve(ctx, watched, updated, &pings)})
			switch {
			case pings.adapt(watched.silence()):
				outageStart = time.Now()
				err = fmt.Errorf("%w; a NAT or proxy may drop idle connections, so the node "+
					"now pings every %s", err, pings.interval().Truncate(time.Second))
			case time.Since(watched.opened) >= stableSession:
				outageStart, err = time.Now(), nil // routine, unless the next attempt fails too
			}
		}
		l.setStatus(ctx, index, Status{Relay: relay, Err: err})
		limit := max(l.backoff, min(time.Since(outageStart), maxBackoff))
		if process.Sleep(ctx, rand.N(limit)) != nil {
			return
		}
	}
}

// current returns the registration, and a channel that is closed when it changes.
func (l *Listener) current() (Registration, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.registration, l.updated.Changed()
}

func (l *Listener) setStatus(ctx context.Context, index int, s Status) {
	l.mu.Lock()
	if ctx.Err() == nil { // otherwise the status belongs to a later Register
		l.status[index] = s
	}
	l.mu.Unlock()
	if l.onChange != nil {
		l.onChange()
	}
}

// serve accepts calls and sends registration updates until the session fails. It always returns an error.
func (l *Listener) serve(ctx context.Context, conn *watchedConn, updated <-chan struct{}, pings *keepalive) error {
	session, err := yamux.Client(conn, muxConfig(true), nil)
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { cancel(l.acceptCalls(ctx, session)) })
	wg.Go(func() { cancel(l.sendUpdates(ctx, session, updated)) })
	wg.Go(func() { cancel(pings.run(ctx, session, conn)) })
	<-ctx.Done()
	_ = session.Close() // never fails
	return context.Cause(ctx)
}

func (l *Listener) acceptCalls(ctx context.Context, session *yamux.Session) error {
	limiter := rate.NewLimiter(callRate, callBurst)
	for {
		call, err := session.AcceptStream()
		if err != nil {
			return err
		}
		if !limiter.Allow() {
			_ = call.Reset()
			continue
		}
		select {
		case l.calls <- call:
		case <-session.CloseChan():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l *Listener) sendUpdates(ctx context.Context, session *yamux.Session, updated <-chan struct{}) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-updated:
		}
		var registration Registration
		registration, updated = l.current()
		if err := sendUpdate(ctx, session, registration); err != nil {
			return fmt.Errorf("update registration: %w", err)
		}
	}
}

// sendUpdate waits for the relay's reply, so that updates cannot overtake each other.
func sendUpdate(ctx context.Context, session *yamux.Session, registration Registration) error {
	stream, err := session.OpenStream(ctx)
	if err != nil {
		return err
	}
	defer stream.Close()
	_ = stream.SetDeadline(time.Now().Add(handshakeTimeout)) // never fails
	if err := errors.Join(json.NewEncoder(stream).Encode(registration), stream.CloseWrite()); err != nil {
		return err
	}
	var r reply
	if err = decode(stream, &r, maxMessageSize); err == nil && r.Error != "" {
		err = r.Error
	}
	return err
}
