package pairing

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPairing_DeliversToMatchingMachine(t *testing.T) {
	var lan *fakeLAN
	var machines []*testMachine
	// Once in about a thousand runs, another machine draws the same first word, and rightly gets an attempt.
	for isAmbiguous := true; isAmbiguous; {
		lan = &fakeLAN{}
		machines = []*testMachine{lan.start(t, nil), lan.start(t, nil), lan.start(t, nil)}
		word := machines[1].code[0]
		isAmbiguous = word == machines[0].code[0] || word == machines[2].code[0]
	}
	addr, err := lan.pair(t, machines[1].code)
	require.NoError(t, err)
	require.Equal(t, "127.0.0.1", addr)
	require.Equal(t, testConfig, <-machines[1].got)
	require.Nil(t, machines[1].waitForNotice("received the configuration from 127.0.0.1").Code)
	for _, other := range []*testMachine{machines[0], machines[2]} {
		require.Equal(t, []string{""}, other.notices(), "the other machine received no attempt")
		require.Empty(t, other.got)
	}
}

func TestPairing_ReportsRefusalOnBothConsoles(t *testing.T) {
	for name, test := range map[string]struct {
		check   func(Request) error
		before  func(t *testing.T, m *testMachine)
		pair    func(m *testMachine) Code
		refusal Refusal
		here    string // on the machine's console
		there   string // on the sender's console
		goesOn  bool   // the machine still displays a valid code
	}{
		"a wrong word": {
			pair:    func(m *testMachine) Code { return m.code.withWrongWord(5) },
			refusal: WrongCode, here: "127.0.0.1 sent a wrong pairing code", there: "wrong pairing code", goesOn: true,
		},
		"a wrong first word": {
			pair:    func(m *testMachine) Code { return m.code.withWrongWord(0) },
			refusal: WrongCode, here: "127.0.0.1 sent a wrong pairing code", there: `no machine has a pairing code that starts with "a`,
			goesOn: true,
		},
		"words that were used": {
			before: func(t *testing.T, m *testMachine) {
				require.NoError(t, m.pair(m.code))
				require.Equal(t, testConfig, <-m.got)
			},
			pair:    func(m *testMachine) Code { return m.code },
			refusal: UsedCode, here: "If only one of these two attempts was yours, power this machine off",
			there: "if you do not know by whom, power the machine off",
		},
		"words that changed after too many tries": {
			before: func(t *testing.T, m *testMachine) {
				for range maxAttempts {
					require.ErrorIs(t, m.pair(m.code.withWrongWord(3)), WrongCode)
				}
				require.NotEqual(t, m.code, m.waitForNotice("New pairing code: 127.0.0.1 sent a wrong code").Code)
			},
			pair:    func(m *testMachine) Code { return m.code },
			refusal: ExpiredCode, here: "127.0.0.1 sent an expired pairing code", there: "enter the one that the machine shows now",
			goesOn: true,
		},
		"a configuration that is of no use": {
			check:   func(Request) error { return errors.New("line 2: unknown key\x1b[2J") },
			pair:    func(m *testMachine) Code { return m.code },
			refusal: InvalidConfig, here: "127.0.0.1 sent an invalid configuration: line 2: unknown key[2J",
			there: "invalid configuration: line 2: unknown key[2J", goesOn: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lan := &fakeLAN{}
			m := lan.start(t, test.check)
			if test.before != nil {
				test.before(t, m)
			}
			_, err := lan.pair(t, test.pair(m))
			require.ErrorIs(t, err, test.refusal)
			require.ErrorContains(t, err, test.there)
			screen := m.waitForNotice(test.here)
			require.Equal(t, test.goesOn, screen.Code != nil)
			require.Empty(t, m.got)
		})
	}
}

func TestPairing_ListsDisksAndKeepsCodeUntilOneIsSelected(t *testing.T) {
	// The list of a server's disks is larger than a message from an unauthenticated peer may be.
	refusal := &DiskError{Reason: "no disk is empty", Disks: slices.Repeat([]Disk{{ID: "1f", Path: "/dev/sda"}}, 200)}
	lan := &fakeLAN{}
	m := lan.start(t, func(r Request) error {
		if r.Erase != "1f" {
			return refusal
		}
		return nil
	})
	_, err := lan.pair(t, m.code)
	got, _ := errors.AsType[*DiskError](err)
	require.Equal(t, refusal, got)
	require.Equal(t, m.code, m.waitForNotice("must select a disk").Code)
	require.Empty(t, m.got)

	_, err = Deliver(t.Context(), Delivery{Code: m.code, Config: []byte(testConfig), Erase: "1f", Address: m.addr})
	require.NoError(t, err)
	require.Equal(t, testConfig, <-m.got)
}

func TestPairing_KeepsReuseWarningOnConsole(t *testing.T) {
	m := (&fakeLAN{}).start(t, nil)
	require.NoError(t, m.pair(m.code)) // an attacker who has read the code
	require.Equal(t, testConfig, <-m.got)
	require.ErrorIs(t, m.pair(m.code), UsedCode) // the legitimate user
	require.ErrorIs(t, m.pair(m.code.withWrongWord(3)), WrongCode)
	notice := m.waitForNotice("already paired").Notice
	require.Contains(t, notice, "received the configuration from 127.0.0.1.\n")
	require.Contains(t, notice, "If only one of these two attempts was yours, power this machine off.\n")
}

func TestPairing_CodeExpiresAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener := newPipeListener()
		m := startOn(t, listener, (&fakeLAN{}).attach(1), nil)
		time.Sleep(codeTTL - time.Second)
		require.Len(t, m.notices(), 1)
		time.Sleep(time.Second + refreshInterval)
		current := m.waitForNotice("New pairing code: the previous one expired after an hour").Code
		require.NotEqual(t, m.code, current)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		typed := func(words Code) error {
			w, err := handshake(ctx, listener.dial())
			require.NoError(t, err)
			return Delivery{Code: words, Config: []byte(testConfig)}.sendTo(w)
		}
		require.ErrorIs(t, typed(m.code), ExpiredCode)
		m.waitForNotice("sent an expired pairing code")
		require.NoError(t, typed(current))
		require.Equal(t, testConfig, <-m.got)
	})
}

// A man in the middle relays the messages over two TLS connections.
func TestPairing_RejectsManInTheMiddle(t *testing.T) {
	m := (&fakeLAN{}).start(t, nil)
	between := listenTLS(t, func(victim *tls.Conn) {
		raw, err := net.Dial("tcp", m.addr)
		require.NoError(t, err)
		defer raw.Close()
		machine := tls.Client(raw, &tls.Config{InsecureSkipVerify: true})
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			_, _ = io.Copy(machine, victim)
			_ = raw.Close()
		})
		_, _ = io.Copy(victim, machine)
		_ = victim.Close()
	})
	_, err := Deliver(t.Context(), Delivery{Code: m.code, Config: []byte(testConfig), Address: between})
	require.ErrorIs(t, err, WrongCode)
	m.waitForNotice("127.0.0.1 sent a wrong pairing code")
	require.Empty(t, m.got)
}

func TestPairing_SucceedsDuringIdleConnectionFlood(t *testing.T) {
	m := (&fakeLAN{}).start(t, nil)
	for range 2 * maxConns {
		silent, err := net.Dial("tcp", m.addr)
		require.NoError(t, err)
		defer silent.Close()
	}
	// The limiter admits nobody while too many evicted handlers have yet to return. This connection stays idle too.
	require.Eventually(t, func() bool {
		_, err := dial(t.Context(), m.addr)
		return err == nil
	}, sessionTimeout/2, 10*time.Millisecond)
	require.NoError(t, m.pair(m.code))
	require.Equal(t, testConfig, <-m.got)
}

func TestPairing_RejectsReplay(t *testing.T) {
	m := (&fakeLAN{}).start(t, nil)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	var recording bytes.Buffer
	recorded := make(chan struct{})
	go func() {
		defer close(recorded)
		victim, err := listener.Accept()
		if err != nil {
			return
		}
		machine, err := net.Dial("tcp", m.addr)
		if err != nil {
			return
		}
		go func() { _, _ = io.Copy(victim, machine) }()
		_, _ = io.Copy(io.MultiWriter(machine, &recording), victim)
		_ = machine.Close()
		_ = victim.Close()
	}()
	_, err = Deliver(t.Context(),
		Delivery{Code: m.code, Config: []byte(testConfig), Address: listener.Addr().String()})
	require.NoError(t, err)
	require.Equal(t, testConfig, <-m.got)
	<-recorded
	require.NotContains(t, recording.String(), "network_token")

	again, err := net.Dial("tcp", m.addr)
	require.NoError(t, err)
	defer again.Close()
	_, err = again.Write(recording.Bytes())
	require.NoError(t, err)
	_, _ = io.Copy(io.Discard, again) // until the machine disconnects
	m.waitForNotice("127.0.0.1 sent an invalid or replayed handshake")
	require.Empty(t, m.got)
}

func TestPairing_SkipsImpostorMachine(t *testing.T) {
	lan := &fakeLAN{}
	var mu sync.Mutex
	var received []message
	var words Code
	impostorAddr := listenTLS(t, func(victim *tls.Conn) {
		mu.Lock()
		defer mu.Unlock()
		_ = send(victim, message{Salt: make([]byte, 16), Names: words[:1]})
		for {
			m, err := receive(victim, maxMessage)
			if err != nil {
				return
			}
			received = append(received, m)
			_ = send(victim, message{Proof: make([]byte, 32), Accepted: true})
		}
	})
	mu.Lock()
	words = newCode()
	mu.Unlock()
	_, err := Deliver(t.Context(), Delivery{Code: words, Config: []byte(testConfig), Address: impostorAddr})
	require.ErrorIs(t, err, ErrBadProof)

	m := lan.start(t, nil)
	mu.Lock()
	words = m.code
	mu.Unlock()
	_, port, err := net.SplitHostPort(impostorAddr)
	require.NoError(t, err)
	number, err := net.LookupPort("tcp", port)
	require.NoError(t, err)
	impostor := lan.attach(number)
	require.NoError(t, broadcast(impostor, announcement)) // unsolicited, in addition to the responses below
	go func() {
		packet := make([]byte, maxPacket)
		for {
			n, _, err := impostor.Receive(packet)
			if err != nil {
				return
			}
			if port, err := parsePacket(packet[:n]); err == nil && port == 0 {
				_ = broadcast(impostor, announcement)
			}
		}
	}()
	defer impostor.Close()
	_, err = lan.pair(t, words)
	require.NoError(t, err)
	require.Equal(t, testConfig, <-m.got)
	mu.Lock()
	defer mu.Unlock()
	for _, output := range received {
		require.Nil(t, output.Config)
	}
}

func TestPairing_TimesOutWithoutMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		_, err := (&fakeLAN{}).pair(t, newCode())
		require.ErrorIs(t, err, ErrNoMachine)
		require.Equal(t, searchTimeout, time.Since(start))
	})
}

func TestPairing_RejectsOversizedConfig(t *testing.T) {
	_, err := Deliver(t.Context(), Delivery{Code: newCode(), Config: make([]byte, maxConfigSize+1)})
	require.ErrorContains(t, err, "exceeds the limit of 2097152")
}

// listenTLS serves TLS connections one at a time, as an attacker without the code could.
func listenTLS(t *testing.T, serve func(*tls.Conn)) (addr string) {
	certificate, err := newCertificate()
	require.NoError(t, err)
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{certificate}})
	require.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serve(conn.(*tls.Conn))
			_ = conn.Close()
		}
	}()
	t.Cleanup(func() { _ = listener.Close(); <-done })
	return listener.Addr().String()
}

// pipeListener is an in-memory listener, for virtual time.
type pipeListener struct {
	in   chan net.Conn
	done chan struct{}
}

func newPipeListener() *pipeListener { return &pipeListener{make(chan net.Conn), make(chan struct{})} }

func (p *pipeListener) dial() net.Conn {
	here, there := net.Pipe()
	p.in <- there
	return here
}

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.in:
		return c, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}
func (p *pipeListener) Close() error   { close(p.done); return nil }
func (p *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func TestPairingScreen_FitsConsole(t *testing.T) {
	s := Screen{
		Code: Code{"abstract", "absolute", "accident", "acoustic", "abandon", "act"}, Port: 40000,
		Notice: "New pairing code: 2001:db8:1111:2222:3333:4444:5555:6666 sent a wrong code (5 failed attempts).",
	}
	require.Len(t, s.Code.String(), maxCodeLen)
	s.Addresses = append(s.Addresses, loopback)
	t.Log("\n" + s.String())
	rows := 0
	for line := range strings.Lines(s.String()) {
		rows += (len([]rune(strings.TrimSuffix(line, "\n"))) + 79) / 80
	}
	require.LessOrEqual(t, rows, 24)
	require.Contains(t, s.String(), "  muster deploy pair abstract absolute accident")
	require.Contains(t, s.String(), "--at 127.0.0.1:40000\n")
	require.Equal(t, "done\n", Screen{Notice: "done"}.String())
}
