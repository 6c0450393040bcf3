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
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/p2p/discovery"
)

const (
	// Port is where a machine waits, if it is free: the mesh's own number, which firewalls let through already.
	Port = 4847

	// life is how long words count.
	life = time.Hour
	// maxTries is how many wrong words they survive.
	maxTries = 5
	// maxCodes are remembered, so that whoever types words that count no more is told so.
	maxCodes = 5

	// patience is for one caller, from the first byte to the last.
	patience = time.Minute
	// lookInterval is how often the machine looks at its addresses, and at the age of the words.
	lookInterval = 2 * time.Second
	// oddInterval is how often the console says that something else than a pairing was spoken.
	oddInterval = 10 * time.Second

	maxCallers = 32
)

// Options are how a machine waits. Show is required.
type Options struct {
	// Show is given what is to stand on the console: first, and whenever that changes. One call ends before the next
	// begins.
	Show func(Screen)
	// Check says why this machine can do nothing with a configuration, which both consoles then show; the same words go
	// on counting. Nil takes any.
	Check func(configuration []byte) error
}

// Wait shows six words and returns the configuration that whoever typed them has sent.
//
// Until ctx ends the machine goes on listening, also after Wait has returned: whoever types the words once more learns
// that they were used, and Show says so here. That is how a person notices that a stranger was faster. So let ctx live
// while the machine installs itself.
func Wait(ctx context.Context, opts Options) ([]byte, error) {
	callers := connlimit.New(maxCallers, nil)
	listener, err := callers.Listen(ctx, "tcp", fmt.Sprintf(":%d", Port))
	if errors.Is(err, syscall.EADDRINUSE) { // by an agent, or by an earlier Wait
		listener, err = callers.Listen(ctx, "tcp", ":0")
	}
	if err != nil {
		return nil, fmt.Errorf("wait for a configuration: %w", err)
	}
	port := listener.Addr().(*net.TCPAddr).Port
	lans, err := discovery.OpenMulticast(uint16(port))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("wait for a configuration: %w", err), listener.Close())
	}
	m, err := newMachine(opts, listener, lans)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("wait for a configuration: %w", err), listener.Close(), lans.Close())
	}
	m.screen.Port = port
	return m.wait(ctx)
}

// machine is one that waits.
type machine struct {
	opts     Options
	listener *connlimit.Listener
	lans     discovery.Multicast
	tls      *tls.Config
	salt     []byte
	pace     *rate.Limiter // of judging proofs
	answers  rate.Sometimes
	odd      rate.Sometimes
	taken    chan []byte

	mu     sync.Mutex
	codes  []*code // newest first
	tries  int     // wrong ones since the newest
	screen Screen
	// given says who sent the configuration, and who had the same words. It stays on the console whatever comes after:
	// else a thief would type wrong words until it is gone.
	given string
}

// code is one set of words.
type code struct {
	words Words
	key   []byte
	since time.Time
	end   Refusal // why it counts no more; "" while it does
}

func newMachine(opts Options, listener *connlimit.Listener, lans discovery.Multicast) (*machine, error) {
	certificate, err := newCertificate()
	if err != nil {
		return nil, err
	}
	m := &machine{
		opts: opts, listener: listener, lans: lans,
		tls: &tls.Config{
			MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}, SessionTicketsDisabled: true,
		},
		salt:    make([]byte, 16),
		pace:    rate.NewLimiter(rate.Every(time.Second), 1),
		answers: rate.Sometimes{Interval: time.Second / 2},
		odd:     rate.Sometimes{Interval: oddInterval},
		taken:   make(chan []byte, 1),
	}
	rand.Read(m.salt)
	return m, nil
}

// newCertificate makes one because TLS wants one. Nobody checks it: the words prove who is who.
func newCertificate() (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, err
}

func (m *machine) wait(ctx context.Context) ([]byte, error) {
	m.lans.Refresh()
	m.mu.Lock()
	m.screen.Addresses = slices.Collect(maps.Keys(m.lans.Ports()))
	m.renew("")
	m.mu.Unlock()

	var wg sync.WaitGroup
	wg.Go(func() { m.accept(ctx, &wg) })
	wg.Go(m.answer)
	wg.Go(func() { m.look(ctx) })
	select {
	case configuration := <-m.taken:
		return configuration, nil
	case <-ctx.Done():
		wg.Wait()
		return nil, fmt.Errorf("wait for a configuration: %w", ctx.Err())
	}
}

// look keeps addresses and words fresh until ctx ends, and then closes what the others wait on.
func (m *machine) look(ctx context.Context) {
	ticker := time.NewTicker(lookInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			_, _ = m.listener.Close(), m.lans.Close() // nobody is left to hear of an error
			return
		case <-ticker.C:
			changed := m.lans.Refresh()
			m.mu.Lock()
			present := m.codes[0]
			switch {
			case present.end == "" && time.Since(present.since) >= life:
				m.replace("These words are new: the ones before counted for an hour.")
			case changed && present.end == "":
				m.screen.Addresses = slices.Collect(maps.Keys(m.lans.Ports()))
				m.say(m.screen.Notice)
			}
			m.mu.Unlock()
		}
	}
}

// answer tells whoever asks on a LAN that a machine waits here.
func (m *machine) answer() {
	packet := make([]byte, maxPacket+1)
	for {
		n, _, err := m.lans.Receive(packet)
		if err != nil {
			return // closed
		}
		if port, err := readPacket(packet[:n]); err != nil || port != 0 {
			continue
		}
		m.answers.Do(func() { _ = say(m.lans, announcement) }) // who does not hear it asks again
	}
}

func (m *machine) accept(ctx context.Context, wg *sync.WaitGroup) {
	for {
		conn, err := m.listener.Accept()
		switch {
		case err == nil:
		case ctx.Err() != nil:
			return
		default: // too many open files, say
			select {
			case <-ctx.Done():
			case <-time.After(lookInterval):
			}
			continue
		}
		wg.Go(func() { m.serve(ctx, conn.(*connlimit.Conn)) })
	}
}

// serve speaks with one caller.
func (m *machine) serve(ctx context.Context, raw *connlimit.Conn) {
	from := addressOf(raw)
	conn := tls.Server(raw, m.tls)
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()
	ctx, cancel := context.WithTimeout(raw.Context(), patience)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = raw.Close() })()

	if err := conn.HandshakeContext(ctx); err != nil {
		m.noteOdd(ctx, from, err)
		return
	}
	binding, err := bindingOf(conn)
	if err != nil || send(conn, message{Salt: m.salt, Names: m.names()}) != nil {
		return
	}
	asked, err := receive(conn, maxTalk)
	if err != nil {
		return // it has words for another machine
	}
	if m.pace.Wait(ctx) != nil {
		return
	}
	code, answer := m.judge(asked.Proof, binding, from)
	if send(conn, answer) != nil || code == nil {
		return
	}
	sent, err := receive(conn, maxMessage)
	if err != nil {
		return // the words count on, and the other console says that it broke off
	}
	answer = m.take(code, sent.Configuration, from)
	_ = send(conn, answer) // else the other console says that it broke off
	if answer.Taken {
		m.taken <- sent.Configuration
	}
}

// noteOdd says that somebody spoke something else: a port scan that hangs up is not worth a word, a recording that is
// played again is.
func (m *machine) noteOdd(ctx context.Context, from string, err error) {
	if ctx.Err() != nil || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return
	}
	m.odd.Do(func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.say(fmt.Sprintf("Refused: %s sent something else than words, or a recording of them.", from))
	})
}

// names are the first words of all codes, by which the other side chooses among machines.
func (m *machine) names() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var names []string
	for _, c := range m.codes {
		names = append(names, c.words[0])
	}
	return names
}

// judge returns the code that a proof was made with, if it counts, and what to answer.
func (m *machine) judge(proved, binding []byte, from string) (*code, message) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.codes {
		switch {
		case !hmac.Equal(proved, proof(c.key, senderSide, binding)):
		case c.end == "":
			return c, message{Proof: proof(c.key, machineSide, binding)}
		default:
			return nil, m.refuse(c, from)
		}
	}
	if m.codes[0].end != "" {
		m.say(fmt.Sprintf("Refused: %s typed wrong words. This machine has its configuration already.", from))
		return nil, message{Refused: WrongWords}
	}
	m.tries++
	if left := maxTries - m.tries; left == 0 {
		m.replace(fmt.Sprintf("These words are new: %s typed wrong ones, the %dth time that somebody did.", from, maxTries))
	} else {
		m.say(fmt.Sprintf("Refused: %s typed a wrong word. After %d more the words change.", from, left))
	}
	return nil, message{Refused: WrongWords}
}

// take makes a configuration this machine's, unless another one was faster.
func (m *machine) take(c *code, configuration []byte, from string) message {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.end != "" {
		return m.refuse(c, from)
	}
	err := errors.New("it is empty")
	if len(configuration) > 0 {
		err = nil
		if m.opts.Check != nil {
			err = m.opts.Check(configuration)
		}
	}
	if err != nil {
		reason := bounded(sanitize.Line(err.Error()))
		m.say(fmt.Sprintf("Refused: this machine cannot use the configuration that %s sent: %s", from, reason))
		return message{Refused: BadConfiguration, Reason: reason}
	}
	c.end = UsedWords
	m.given = fmt.Sprintf("%s has sent this machine its configuration.", from)
	m.say("")
	return message{Taken: true}
}

// refuse says on this console that somebody knows words that count no more.
func (m *machine) refuse(c *code, from string) message {
	if c.end == UsedWords {
		sent, _, _ := strings.Cut(m.given, "\n")
		m.given = fmt.Sprintf("%s\nRefused: %s typed the words that brought this machine its configuration. "+
			"If only one of the two was yours, switch this machine off.", sent, from)
		m.say("")
	} else {
		m.say(fmt.Sprintf("Refused: %s typed words that count no more.", from))
	}
	return message{Refused: c.end}
}

// replace ends the present words.
func (m *machine) replace(notice string) {
	m.codes[0].end = EndedWords
	m.renew(notice)
}

func (m *machine) renew(notice string) {
	words := newWords()
	c := &code{words: words, key: words.key(m.salt), since: time.Now()}
	m.codes = append([]*code{c}, m.codes[:min(len(m.codes), maxCodes-1)]...)
	m.tries = 0
	m.say(notice)
}

// say changes what stands on the console. Whoever calls it holds mu.
func (m *machine) say(notice string) {
	m.screen.Notice, m.screen.Words = strings.Trim(m.given+"\n"+notice, "\n"), nil
	if present := m.codes[0]; present.end == "" {
		m.screen.Words = present.words
	}
	m.opts.Show(m.screen)
}

func addressOf(conn net.Conn) string { return connlimit.AddressOf(conn.RemoteAddr()).String() }
