package pairing

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/internal/connlimit"
)

const (
	testTimeout     = time.Minute
	testArgonMemory = 64 // KiB
	testConfig      = "#cloud-config\np2p: {network_token: secret}\n"
)

func TestMain(m *testing.M) {
	if role := os.Getenv(lanRoleEnv); role != "" {
		os.Exit(runOnLAN(role))
	}
	argonMemory = testArgonMemory
	goleak.VerifyTestMain(m,
		// Library goroutines that run for the life of the process.
		goleak.IgnoreTopFunction("github.com/ipfs/go-log/v2/writer.(*MirrorWriter).logRoutine"),
		goleak.IgnoreAnyFunction("github.com/libp2p/go-flow-metrics.(*sweeper).run"),
	)
}

// fakeLAN is an in-memory LAN on which every host is 127.0.0.1.
type fakeLAN struct {
	mu      sync.Mutex
	sockets []*fakeMulticast
}

type fakeMulticast struct {
	lan  *fakeLAN
	port int
	in   chan []byte
	done chan struct{}
}

var loopback = netip.MustParseAddr("127.0.0.1")

func (w *fakeLAN) attach(port int) *fakeMulticast {
	e := &fakeMulticast{lan: w, port: port, in: make(chan []byte, 100), done: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sockets = append(w.sockets, e)
	return e
}

func (e *fakeMulticast) Refresh() bool { return false }
func (e *fakeMulticast) Ports() map[netip.Addr]uint16 {
	return map[netip.Addr]uint16{loopback: uint16(e.port)}
}
func (e *fakeMulticast) Close() error { close(e.done); return nil }

func (e *fakeMulticast) Send(packet []byte, _ netip.Addr) error {
	e.lan.mu.Lock()
	defer e.lan.mu.Unlock()
	for _, other := range e.lan.sockets {
		select {
		case other.in <- packet:
		case <-other.done:
		}
	}
	return nil
}

func (e *fakeMulticast) Receive(packet []byte) (int, netip.Addr, error) {
	select {
	case p := <-e.in:
		return copy(packet, p), loopback, nil
	case <-e.done:
		return 0, netip.Addr{}, net.ErrClosed
	}
}

// testMachine is a waiting machine with its console.
type testMachine struct {
	t    *testing.T
	addr string
	code Code // the first code that it displayed
	got  chan string

	mu      sync.Mutex
	screens []Screen
}

// start runs a waiting machine on loopback until the test ends.
func (w *fakeLAN) start(t *testing.T, check func(Request) error) *testMachine {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return startOn(t, listener, w.attach(listener.Addr().(*net.TCPAddr).Port), check)
}

func startOn(t *testing.T, listener net.Listener, lan *fakeMulticast, check func(Request) error) *testMachine {
	tm := &testMachine{t: t, addr: listener.Addr().String(), got: make(chan string, 1)}
	m, err := newServer(Options{Show: tm.show, Validate: check}, connlimit.New(maxConns, nil).WrapListener(listener), lan)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if got, err := m.wait(ctx); err == nil {
			tm.got <- string(got.Config)
		}
	}()
	t.Cleanup(func() { cancel(); <-done })
	tm.code = tm.waitForNotice("").Code
	return tm
}

func (m *testMachine) show(s Screen) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.screens = append(m.screens, s)
}

func (m *testMachine) notices() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var all []string
	for _, s := range m.screens {
		all = append(all, s.Notice)
	}
	return all
}

// waitForNotice waits for a notice on the console, and returns the last screen that has it.
func (m *testMachine) waitForNotice(notice string) (found Screen) {
	require.Eventually(m.t, func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		for _, s := range m.screens {
			if strings.Contains(s.Notice, notice) {
				found = s
			}
		}
		return found.Notice != "" || notice == "" && len(m.screens) > 0
	}, testTimeout, 10*time.Millisecond, "never on the console: %q", notice)
	return found
}

// pair searches the LAN and delivers the test configuration with the given code.
func (w *fakeLAN) pair(t *testing.T, words Code) (string, error) {
	return Delivery{Code: words, Config: []byte(testConfig)}.search(t.Context(), w.attach(1))
}

// pair delivers the test configuration directly to m with the given code.
func (m *testMachine) pair(words Code) error {
	_, err := Deliver(m.t.Context(), Delivery{Code: words, Config: []byte(testConfig), Address: m.addr})
	return err
}

// withWrongWord returns a copy of the code with the word at index changed.
func (w Code) withWrongWord(index int) Code {
	changed := append(Code{}, w...)
	changed[index] = wordList[0]
	if w[index] == wordList[0] {
		changed[index] = wordList[1]
	}
	return changed
}
