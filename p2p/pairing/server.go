package pairing

import (
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/big"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p/discovery"
)

const (
	// Port is the preferred port for pairing. It is the mesh's port, which firewalls already allow.
	Port = 4847

	// codeTTL is how long a code is valid.
	codeTTL = time.Hour
	// maxAttempts is the number of wrong attempts after which the code is replaced.
	maxAttempts = 5
	// maxCodes is the number of codes that are remembered, so that an expired code is reported as such.
	maxCodes = 5

	// sessionTimeout bounds a whole connection.
	sessionTimeout = time.Minute
	// refreshInterval is how often the machine checks its addresses and the age of the code.
	refreshInterval = 2 * time.Second
	// badHandshakeNoticeInterval rate-limits console notices about failed TLS handshakes.
	badHandshakeNoticeInterval = 10 * time.Second

	maxConns = 32
)

// Options configures [Wait]. Show is required.
type Options struct {
	// Show is called with the console's content, initially and on every change. Calls are serialized.
	Show func(Screen)
	// Validate returns an error if the machine cannot use a configuration. Both consoles show the error, and the code
	// stays valid. A [DiskError] reaches the sender as such. Nil accepts any configuration.
	Validate func(Request) error
}

// Request is what the machine receives of a [Delivery].
type Request struct {
	Config []byte
	Erase  string
}

// Wait displays a pairing code and returns the request that a sender with that code delivers.
//
// The machine keeps listening until ctx is done, even after Wait has returned. A second use of the code is refused, and
// reported to both the sender and Show. That is how a user notices that an attacker was faster, so keep ctx alive
// during the installation.
func Wait(ctx context.Context, opts Options) (Request, error) {
	limiter := connlimit.New(maxConns, nil)
	listener, err := limiter.Listen(ctx, "tcp", fmt.Sprintf(":%d", Port))
	if errors.Is(err, syscall.EADDRINUSE) { // by an agent or an earlier Wait
		listener, err = limiter.Listen(ctx, "tcp", ":0")
	}
	if err != nil {
		return Request{}, fmt.Errorf("wait for pairing: %w", err)
	}
	port := listener.Addr().(*net.TCPAddr).Port
	lans, err := discovery.OpenMulticast(uint16(port))
	if err != nil {
		return Request{}, errors.Join(fmt.Errorf("wait for pairing: %w", err), listener.Close())
	}
	s, err := newServer(opts, listener, lans)
	if err != nil {
		return Request{}, errors.Join(fmt.Errorf("wait for pairing: %w", err), listener.Close(), lans.Close())
	}
	s.screen.Port = port
	return s.wait(ctx)
}

// server is the machine's side of pairing.
type server struct {
	opts           Options
	listener       *connlimit.Listener
	lans           discovery.Multicast
	tls            *tls.Config
	salt           []byte
	proofLimiter   *rate.Limiter // rate-limits proof verification
	mdnsThrottle   rate.Sometimes
	noticeThrottle rate.Sometimes
	accepted       chan Request

	mu             sync.Mutex
	codes          []*issuedCode // newest first
	failedAttempts int           // against the newest code
	screen         Screen
	// pairedNotice names the sender of the configuration and any client that reused the code. It stays on the console
	// permanently; otherwise an attacker could displace it with wrong attempts.
	pairedNotice string
}

// issuedCode is a code that this machine has displayed.
type issuedCode struct {
	code          Code
	key           []byte
	issuedAt      time.Time
	invalidReason Refusal // empty while the code is valid
}

func newServer(opts Options, listener *connlimit.Listener, lans discovery.Multicast) (*server, error) {
	certificate, err := newCertificate()
	if err != nil {
		return nil, err
	}
	s := &server{
		opts: opts, listener: listener, lans: lans,
		tls: &tls.Config{
			MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}, SessionTicketsDisabled: true,
		},
		salt:           make([]byte, 16),
		proofLimiter:   rate.NewLimiter(rate.Every(time.Second), 1),
		mdnsThrottle:   rate.Sometimes{Interval: time.Second / 2},
		noticeThrottle: rate.Sometimes{Interval: badHandshakeNoticeInterval},
		accepted:       make(chan Request, 1),
	}
	rand.Read(s.salt)
	return s, nil
}

// newCertificate returns the self-signed certificate that TLS requires. It is never verified; the code authenticates
// both sides.
func newCertificate() (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, err
}

func (s *server) wait(ctx context.Context) (Request, error) {
	s.lans.Refresh()
	s.mu.Lock()
	s.screen.Addresses = slices.Collect(maps.Keys(s.lans.Ports()))
	s.issueCode("")
	s.mu.Unlock()

	var wg sync.WaitGroup
	wg.Go(func() { s.accept(ctx, &wg) })
	wg.Go(s.serveMDNS)
	wg.Go(func() { s.refreshLoop(ctx) })
	select {
	case r := <-s.accepted:
		return r, nil
	case <-ctx.Done():
		wg.Wait()
		return Request{}, fmt.Errorf("wait for pairing: %w", ctx.Err())
	}
}

// refreshLoop refreshes the addresses and the code until ctx is done. It then closes the sockets, which stops the other
// goroutines.
func (s *server) refreshLoop(ctx context.Context) {
	ticker := time.NewTicker(refreshInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			_, _ = s.listener.Close(), s.lans.Close() // errors do not matter on shutdown
			return
		case <-ticker.C:
			changed := s.lans.Refresh()
			s.mu.Lock()
			current := s.codes[0]
			switch {
			case current.invalidReason == "" && time.Since(current.issuedAt) >= codeTTL:
				s.expireCode("New pairing code: the previous one expired after an hour.")
			case changed && current.invalidReason == "":
				s.screen.Addresses = slices.Collect(maps.Keys(s.lans.Ports()))
				s.updateScreen(s.screen.Notice)
			}
			s.mu.Unlock()
		}
	}
}

// serveMDNS responds to queries for waiting machines.
func (s *server) serveMDNS() {
	packet := make([]byte, maxPacket+1)
	for {
		n, _, err := s.lans.Receive(packet)
		if err != nil {
			return // closed
		}
		if port, err := parsePacket(packet[:n]); err != nil || port != 0 {
			continue
		}
		s.mdnsThrottle.Do(func() { _ = broadcast(s.lans, announcement) }) // the sender repeats its query
	}
}

func (s *server) accept(ctx context.Context, wg *sync.WaitGroup) {
	for {
		conn, err := s.listener.Accept()
		switch {
		case err == nil:
		case ctx.Err() != nil:
			return
		default: // such as too many open files
			_ = process.Sleep(ctx, refreshInterval)
			continue
		}
		wg.Go(func() { s.serve(ctx, conn.(*connlimit.Conn)) })
	}
}

// serve handles one connection.
func (s *server) serve(ctx context.Context, raw *connlimit.Conn) {
	from := remoteIP(raw)
	conn := tls.Server(raw, s.tls)
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	ctx, cancel := context.WithTimeout(raw.Context(), sessionTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()

	if err := conn.HandshakeContext(ctx); err != nil {
		s.reportBadHandshake(ctx, from, err)
		return
	}
	binding, err := channelBinding(conn)
	if err != nil || send(conn, message{Salt: s.salt, Names: s.names()}) != nil {
		return
	}
	req, err := receive(conn, maxPreAuthMessage)
	if err != nil {
		return // the sender's code is for another machine
	}
	if s.proofLimiter.Wait(ctx) != nil {
		return
	}
	code, resp := s.verifyProof(req.Proof, binding, from)
	if send(conn, resp) != nil || code == nil {
		return
	}
	sent, err := receive(conn, maxMessage)
	if err != nil {
		return // the code stays valid, and the sender reports the failure
	}
	request := Request{Config: sent.Config, Erase: sent.Erase}
	resp = s.acceptConfig(code, request, from)
	_ = send(conn, resp) // the sender reports a failure
	if resp.Accepted {
		s.accepted <- request
	}
}

// reportBadHandshake shows a failed TLS handshake, such as a replay, on the console. It ignores port scans, which just
// disconnect.
func (s *server) reportBadHandshake(ctx context.Context, from string, err error) {
	if ctx.Err() != nil || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return
	}
	s.noticeThrottle.Do(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.updateScreen(fmt.Sprintf("Refused: %s sent an invalid or replayed handshake.", from))
	})
}

// names returns the first word of each code, by which the sender selects a machine.
func (s *server) names() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var names []string
	for _, c := range s.codes {
		names = append(names, c.code[0])
	}
	return names
}

// verifyProof returns the valid code that matches the proof, or nil, and the response to send.
func (s *server) verifyProof(mac, binding []byte, from string) (*issuedCode, message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.codes {
		switch {
		case !hmac.Equal(mac, proof(c.key, senderSide, binding)):
		case c.invalidReason == "":
			return c, message{Proof: proof(c.key, machineSide, binding)}
		default:
			return nil, s.refuse(c, from)
		}
	}
	if s.codes[0].invalidReason != "" {
		s.updateScreen(fmt.Sprintf("Refused: %s sent a wrong pairing code. This machine is already paired.", from))
		return nil, message{Refused: WrongCode}
	}
	s.failedAttempts++
	if left := maxAttempts - s.failedAttempts; left == 0 {
		s.expireCode(fmt.Sprintf("New pairing code: %s sent a wrong code (%d failed attempts).", from, maxAttempts))
	} else {
		s.updateScreen(fmt.Sprintf("Refused: %s sent a wrong pairing code. Attempts left: %d.", from, left))
	}
	return nil, message{Refused: WrongCode}
}

// acceptConfig validates and accepts a configuration, unless the code was used or expired in the meantime.
func (s *server) acceptConfig(c *issuedCode, r Request, from string) message {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.invalidReason != "" {
		return s.refuse(c, from)
	}
	err := errors.New("the file is empty")
	if len(r.Config) > 0 {
		err = nil
		if s.opts.Validate != nil {
			err = s.opts.Validate(r)
		}
	}
	if refusal, ok := errors.AsType[*DiskError](err); ok {
		s.updateScreen(fmt.Sprintf("Not paired yet: %s must select a disk to install on.", from))
		return message{Refused: NoDisk, Reason: truncateReason(sanitize.Line(refusal.Reason)), Disks: refusal.Disks}
	}
	if err != nil {
		reason := truncateReason(sanitize.Line(err.Error()))
		s.updateScreen(fmt.Sprintf("Refused: %s sent an invalid configuration: %s", from, reason))
		return message{Refused: InvalidConfig, Reason: reason}
	}
	c.invalidReason = UsedCode
	s.pairedNotice = fmt.Sprintf("Paired: received the configuration from %s.", from)
	s.updateScreen("")
	return message{Accepted: true}
}

// refuse reports on the console that a used or expired code was presented, and returns the refusal.
func (s *server) refuse(c *issuedCode, from string) message {
	if c.invalidReason == UsedCode {
		sent, _, _ := strings.Cut(s.pairedNotice, "\n")
		s.pairedNotice = fmt.Sprintf("%s\nRefused: %s reused the pairing code. If only one of these two attempts "+
			"was yours, power this machine off.", sent, from)
		s.updateScreen("")
	} else {
		s.updateScreen(fmt.Sprintf("Refused: %s sent an expired pairing code.", from))
	}
	return message{Refused: c.invalidReason}
}

// expireCode invalidates the current code and issues a new one.
func (s *server) expireCode(notice string) {
	s.codes[0].invalidReason = ExpiredCode
	s.issueCode(notice)
}

func (s *server) issueCode(notice string) {
	words := newCode()
	c := &issuedCode{code: words, key: words.key(s.salt), issuedAt: time.Now()}
	s.codes = append([]*issuedCode{c}, s.codes[:min(len(s.codes), maxCodes-1)]...)
	s.failedAttempts = 0
	s.updateScreen(notice)
}

// updateScreen redraws the console. The caller must hold s.mu.
func (s *server) updateScreen(notice string) {
	s.screen.Notice, s.screen.Code = strings.Trim(s.pairedNotice+"\n"+notice, "\n"), nil
	if current := s.codes[0]; current.invalidReason == "" {
		s.screen.Code = current.code
	}
	s.opts.Show(s.screen)
}

func remoteIP(conn net.Conn) string { return connlimit.IPOf(conn.RemoteAddr()).String() }
