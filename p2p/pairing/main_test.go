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
	waitFor       = time.Minute
	cheap         = 64 // KiB
	configuration = "#cloud-config\np2p: {network_token: secret}\n"
)

func TestMain(m *testing.M) {
	if role := os.Getenv(lanRoleEnv); role != "" {
		os.Exit(runOnLAN(role))
	}
	memory = cheap
	goleak.VerifyTestMain(m,
		// Global ones of libraries, started once and for the life of the process.
		goleak.IgnoreTopFunction("github.com/ipfs/go-log/v2/writer.(*MirrorWriter).logRoutine"),
		goleak.IgnoreAnyFunction("github.com/libp2p/go-flow-metrics.(*sweeper).run"),
	)
}

// cable is a LAN in memory on which everybody is at 127.0.0.1.
type cable struct {
	mu   sync.Mutex
	ends []*wireEnd
}

type wireEnd struct {
	wire *cable
	port int
	in   chan []byte
	done chan struct{}
}

var loopback = netip.MustParseAddr("127.0.0.1")

func (w *cable) plug(port int) *wireEnd {
	e := &wireEnd{wire: w, port: port, in: make(chan []byte, 100), done: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ends = append(w.ends, e)
	return e
}

func (e *wireEnd) Refresh() bool { return false }
func (e *wireEnd) Ports() map[netip.Addr]uint16 {
	return map[netip.Addr]uint16{loopback: uint16(e.port)}
}
func (e *wireEnd) Close() error { close(e.done); return nil }

func (e *wireEnd) Send(packet []byte, _ netip.Addr) error {
	e.wire.mu.Lock()
	defer e.wire.mu.Unlock()
	for _, other := range e.wire.ends {
		select {
		case other.in <- packet:
		case <-other.done:
		}
	}
	return nil
}

func (e *wireEnd) Receive(packet []byte) (int, netip.Addr, error) {
	select {
	case p := <-e.in:
		return copy(packet, p), loopback, nil
	case <-e.done:
		return 0, netip.Addr{}, net.ErrClosed
	}
}

// testMachine is one that waits, with its console.
type testMachine struct {
	t     *testing.T
	at    string
	words Words // that it showed first
	got   chan string

	mu      sync.Mutex
	screens []Screen
}

// start has a machine wait on loopback until the test ends.
func (w *cable) start(t *testing.T, check func([]byte) error) *testMachine {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return startOn(t, listener, w.plug(listener.Addr().(*net.TCPAddr).Port), check)
}

func startOn(t *testing.T, listener net.Listener, lan *wireEnd, check func([]byte) error) *testMachine {
	tm := &testMachine{t: t, at: listener.Addr().String(), got: make(chan string, 1)}
	m, err := newMachine(Options{Show: tm.show, Check: check}, connlimit.New(maxCallers, nil).Before(listener), lan)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if got, err := m.wait(ctx); err == nil {
			tm.got <- string(got)
		}
	}()
	t.Cleanup(func() { cancel(); <-done })
	tm.words = tm.until("").Words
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

// until waits for a notice on the console, and returns the screen with the last such.
func (m *testMachine) until(notice string) (found Screen) {
	require.Eventually(m.t, func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		for _, s := range m.screens {
			if strings.Contains(s.Notice, notice) {
				found = s
			}
		}
		return found.Notice != "" || notice == "" && len(m.screens) > 0
	}, waitFor, 10*time.Millisecond, "never on the console: %q", notice)
	return found
}

// typed sends the configuration by these words over a LAN.
func (w *cable) typed(t *testing.T, words Words) (string, error) {
	return Delivery{Words: words, Configuration: []byte(configuration)}.search(t.Context(), w.plug(1))
}

// typed sends the configuration by these words to that machine.
func (m *testMachine) typed(words Words) error {
	_, err := Deliver(m.t.Context(), Delivery{Words: words, Configuration: []byte(configuration), At: m.at})
	return err
}

// other returns the words with another one in that place.
func (w Words) other(place int) Words {
	changed := append(Words{}, w...)
	changed[place] = list[0]
	if w[place] == list[0] {
		changed[place] = list[1]
	}
	return changed
}
