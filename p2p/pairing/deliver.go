package pairing

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/muster-edge/muster/p2p/discovery"
)

const (
	// searchTimeout is how long to search for the first machine, and settleDelay for each further one.
	searchTimeout = 15 * time.Second
	settleDelay   = 2 * time.Second
	queryInterval = time.Second
	// dialTimeout bounds the TCP connect, and helloTimeout the wait for the machine's first message.
	dialTimeout  = 3 * time.Second
	helloTimeout = 15 * time.Second
)

// ErrNoMachine means that no machine on this LAN is waiting to be paired.
var ErrNoMachine = errors.New("no machine on this network is waiting to be paired")

// ErrBadProof means that a machine claimed to display the code but could not prove that it knows it.
var ErrBadProof = errors.New("the machine could not prove that it knows the pairing code; nothing was sent")

// Delivery is a configuration for the machine that displays Code.
type Delivery struct {
	Code   Code
	Config []byte
	// Erase is the ID of the disk that the user has agreed to erase, from an earlier [DiskError]. It may be empty.
	Erase string
	// Address is the machine's HOST or HOST:PORT. If it is empty, Deliver searches the local LANs.
	Address string
}

// Deliver sends the configuration, and returns the machine's address once it has accepted it. Errors are
// [ErrNoMachine], [ErrBadProof], a [Refusal], a [DiskError], or a network error.
func Deliver(ctx context.Context, d Delivery) (addr string, err error) {
	if len(d.Config) > maxConfigSize {
		return "", fmt.Errorf("configuration of %d bytes exceeds the limit of %d", len(d.Config), maxConfigSize)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // closes all connections
	if d.Address != "" {
		s, err := dial(ctx, withPort(d.Address))
		if err != nil {
			return "", err
		}
		return s.addr, d.sendTo(s)
	}
	lans, err := discovery.OpenMulticast(Port) // the port is never announced
	if err != nil {
		return "", fmt.Errorf("discover machines: %w", err)
	}
	return d.search(ctx, lans)
}

func withPort(addr string) string {
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return addr
	}
	return net.JoinHostPort(addr, strconv.Itoa(Port))
}

// search finds the machine on a LAN that displays the code, and delivers the configuration to it. If no machine matches
// the code's first word, that word was mistyped. search then tries every waiting machine, so that their consoles report
// the mistake.
func (d Delivery) search(ctx context.Context, lans discovery.Multicast) (string, error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	defer lans.Close() // stops receiveAnnouncements
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found := make(chan string)
	wg.Go(func() { receiveAnnouncements(ctx, lans, found) })

	lans.Refresh()
	query := time.NewTimer(0)
	defer query.Stop()
	deadline := time.NewTimer(searchTimeout)
	defer deadline.Stop()
	seen := map[string]bool{} // keyed by salt, because a machine may have several addresses
	var others []*session
	var failed []error
	var dialErr error
	for searching := true; searching; {
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-deadline.C:
			searching = false
		case <-query.C:
			// Ignore errors on single LANs. If all fail, the search finds nothing.
			_ = broadcast(lans, func(uint16) []byte { return mdnsQuery })
			query.Reset(queryInterval)
		case addr := <-found:
			s, err := dial(ctx, addr)
			if err != nil {
				dialErr = err
				continue
			}
			if seen[string(s.salt)] {
				continue
			}
			seen[string(s.salt)] = true
			deadline.Reset(settleDelay)
			if !slices.Contains(s.names, d.Code[0]) {
				others = append(others, s)
				continue
			}
			if err := d.sendTo(s); err != nil {
				failed = append(failed, err)
				continue
			}
			return s.addr, nil
		}
	}
	if len(failed) == 0 {
		for _, s := range others {
			failed = append(failed, fmt.Errorf("no machine has a pairing code that starts with %q: %w",
				d.Code[0], d.sendTo(s)))
		}
	}
	return "", cmp.Or(errors.Join(failed...), dialErr, ErrNoMachine)
}

// receiveAnnouncements sends the address of each waiting machine to found.
func receiveAnnouncements(ctx context.Context, lans discovery.Multicast, found chan<- string) {
	packet := make([]byte, maxPacket+1)
	for {
		n, from, err := lans.Receive(packet)
		if err != nil {
			return // closed
		}
		port, err := parsePacket(packet[:n])
		if err != nil || port == 0 {
			continue
		}
		select {
		case found <- net.JoinHostPort(from.String(), strconv.Itoa(int(port))):
		case <-ctx.Done():
			return
		}
	}
}

// session is the sender's connection to a waiting machine.
type session struct {
	conn  *tls.Conn
	addr  string
	salt  []byte
	names []string
}

// dial connects to a machine and reads its salt and names. The connection is closed when ctx is done.
func dial(ctx context.Context, addr string) (*session, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	raw, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("connect to machine: %w", err)
	}
	s, err := handshake(ctx, raw)
	if err != nil {
		return nil, fmt.Errorf("%s is not waiting to be paired: %w", addr, err)
	}
	return s, nil
}

func handshake(ctx context.Context, raw net.Conn) (*session, error) {
	context.AfterFunc(ctx, func() { _ = raw.Close() })
	// The certificate is self-signed. The code authenticates both sides, bound to this connection.
	conn := tls.Client(raw, &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true})
	if err := conn.SetDeadline(time.Now().Add(helloTimeout)); err != nil {
		return nil, err
	}
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	hello, err := receive(conn, maxPreAuthMessage)
	if err != nil {
		return nil, err
	}
	return &session{conn: conn, addr: remoteIP(raw), salt: hello.Salt, names: hello.Names}, conn.SetDeadline(time.Time{})
}

// sendTo authenticates both sides with the code, and then sends the configuration.
func (d Delivery) sendTo(s *session) error {
	if err := s.conn.SetDeadline(time.Now().Add(sessionTimeout)); err != nil {
		return err
	}
	binding, err := channelBinding(s.conn)
	if err != nil {
		return err
	}
	key := d.Code.key(s.salt)
	resp, err := s.roundTrip(message{Proof: proof(key, senderSide, binding)}, maxPreAuthMessage)
	if err != nil {
		return err
	}
	if !hmac.Equal(resp.Proof, proof(key, machineSide, binding)) {
		return fmt.Errorf("%s: %w", s.addr, ErrBadProof)
	}
	resp, err = s.roundTrip(message{Config: d.Config, Erase: d.Erase}, maxMessage)
	if err == nil && !resp.Accepted {
		err = fmt.Errorf("%s did not confirm the configuration; check its console", s.addr)
	}
	return err
}

// roundTrip sends a message and returns the response, of at most limit bytes. It returns a refusal as an error.
func (s *session) roundTrip(m message, limit int) (message, error) {
	if err := send(s.conn, m); err != nil {
		return message{}, fmt.Errorf("%s closed the connection (check its console): %w", s.addr, err)
	}
	resp, err := receive(s.conn, limit)
	switch {
	case err != nil:
		return message{}, fmt.Errorf("%s closed the connection (check its console): %w", s.addr, err)
	case resp.Refused == InvalidConfig && m.Config != nil: // only an authenticated machine's text is displayed
		return message{}, fmt.Errorf("%s refused pairing: %w: %s", s.addr, resp.Refused, resp.Reason)
	case resp.Refused == NoDisk && m.Config != nil:
		return message{}, &DiskError{Reason: resp.Reason, Disks: resp.Disks}
	case resp.Refused != "":
		return message{}, fmt.Errorf("%s refused pairing: %w", s.addr, resp.Refused)
	}
	return resp, nil
}
