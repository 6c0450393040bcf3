package vpn

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
)

// agentCommand makes the test binary run as a minimal agent with one device, for tests to kill.
const agentCommand = "agent"

// TestMain lets the test binary act as an agent.
func TestMain(m *testing.M) {
	if len(os.Args) != 3 || os.Args[1] != agentCommand {
		os.Exit(m.Run())
	}
	if err := runAgent(os.Args[2]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runAgent reads a configuration from standard input, prints a line once it is applied, and runs until the input
// closes.
func runAgent(name string) error {
	input := json.NewDecoder(os.Stdin)
	var config Config
	if err := input.Decode(&config); err != nil {
		return err
	}
	v, err := Open(Options{Interface: name, Mode: ModeUser})
	if err != nil {
		return err
	}
	if _, err := StartPathManager(PathManagerConfig{VPN: v}); err != nil {
		return err
	}
	if err := v.Apply(config); err != nil {
		return err
	}
	fmt.Println("applied")
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

// startAgent starts an agent and returns a function that kills it.
func startAgent(t *testing.T, n namespace, name string, config Config) (kill func()) {
	t.Helper()
	raw, err := json.Marshal(config)
	require.NoError(t, err)
	cmd := exec.Command(os.Args[0], agentCommand, name)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	n.do(t, cmd.Start)
	kill = func() {
		_ = cmd.Process.Kill() // may be called twice
		_ = cmd.Wait()
	}
	t.Cleanup(kill)
	_, err = in.Write(raw)
	require.NoError(t, err)
	_, err = fmt.Fscanln(out, new(string))
	require.NoError(t, err, "the agent applies its configuration")
	return kill
}

func TestUserDevice_LosesNoPacketsAcrossAgentRestarts(t *testing.T) {
	s := site{a: newNamespace(t), b: newNamespace(t), keyA: newKey(t), keyB: newKey(t)}
	connectVeth(t, s.a, s.b)
	t.Cleanup(func() {
		s.a.do(t, func() error { return Remove(deviceA) })
		s.b.do(t, func() error { return Remove(deviceB) })
	})
	start := func() (kill func()) {
		a, b := startAgent(t, s.a, deviceA, s.configA(endpointB)), startAgent(t, s.b, deviceB, s.configB())
		return func() { a(); b() }
	}
	kill := start()
	s.echo(t)
	control, err := wgctrl.New()
	require.NoError(t, err)
	defer control.Close()
	handshakeAt := func() time.Time {
		d, err := control.Device(deviceA)
		require.NoError(t, err)
		return d.Peers[0].LastHandshakeTime
	}
	talk := s.startTraffic(t)
	talk.requireProgress()
	before := handshakeAt() // read only now, because two handshakes may have crossed

	kill()
	talk.requireProgress()
	kill = start()
	talk.requireProgress()
	kill()
	talk.requireProgress()
	require.Equal(t, before, handshakeAt(), "the session survives")
}

// trafficCheck sends datagrams from A to B one at a time, and requires a reply to each.
type trafficCheck struct {
	t        *testing.T
	answered atomic.Int64
	lost     chan error
}

// startTraffic sends datagrams until the test ends.
func (s site) startTraffic(t *testing.T) *trafficCheck {
	t.Helper()
	var server net.PacketConn
	s.b.do(t, func() (err error) {
		server, err = net.ListenPacket("udp", "10.1.0.2:7779")
		return err
	})
	t.Cleanup(func() { _ = server.Close() })
	go func() {
		b := make([]byte, 8)
		for {
			n, from, err := server.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = server.WriteTo(b[:n], from)
		}
	}()
	var client net.Conn
	s.a.do(t, func() (err error) {
		client, err = net.Dial("udp", "10.1.0.2:7779")
		return err
	})
	t.Cleanup(func() { _ = client.Close() })
	q := &trafficCheck{t: t, lost: make(chan error, 1)}
	go func() {
		answer := make([]byte, 8)
		for n := uint64(1); ; n++ {
			_, err := client.Write(binary.BigEndian.AppendUint64(nil, n))
			if err == nil {
				err = client.SetReadDeadline(time.Now().Add(20 * time.Second))
			}
			if err == nil {
				_, err = client.Read(answer)
			}
			if err != nil || binary.BigEndian.Uint64(answer) != n {
				q.lost <- fmt.Errorf("datagram %d is lost: %w", n, err)
				return
			}
			q.answered.Add(1)
		}
	}()
	return q
}

// requireProgress waits for 50 more replies, and fails if a datagram is lost.
func (q *trafficCheck) requireProgress() {
	q.t.Helper()
	before := q.answered.Load()
	require.Eventually(q.t, func() bool { return len(q.lost) > 0 || q.answered.Load() > before+50 },
		time.Minute, time.Millisecond)
	select {
	case err := <-q.lost:
		require.NoError(q.t, err)
	default:
	}
}

func TestUserDevice_IsReplacedWhenDeadOrHung(t *testing.T) {
	s := newSite(t)
	s.a.do(t, func() error { return s.va.Apply(s.configA(endpointB)) })
	s.b.do(t, func() error { return s.vb.Apply(s.configB()) })
	s.connect(t)
	s.echo(t)
	timeoutCtl := s.va.control.(timeoutControl)
	timeoutCtl.timeout = 5 * time.Second
	s.va.control = timeoutCtl
	look := func() (l netlink.Link) {
		s.a.do(t, func() (err error) { l, err = netlink.LinkByName(deviceA); return err })
		return l
	}
	before := look()
	for name, signal := range map[string]unix.Signal{"died": unix.SIGKILL, "hangs": unix.SIGSTOP} {
		t.Run(name, func(t *testing.T) {
			prev, err := devicePID(deviceA)
			require.NoError(t, err)
			require.NoError(t, unix.Kill(prev, signal))
			// Signal delivery is asynchronous, so the process may still respond.
			require.Eventually(t, func() bool {
				stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", prev))
				pid, herr := devicePID(deviceA)
				return herr == nil && pid == 0 || err == nil && strings.Contains(string(stat), ") T ")
			}, time.Minute, time.Millisecond)
			s.a.do(t, func() error { return s.va.Apply(s.configA(endpointB)) })
			now, err := devicePID(deviceA)
			require.NoError(t, err)
			require.NotEqual(t, prev, now)
			require.ErrorIs(t, unix.Kill(prev, 0), unix.ESRCH)
			s.connect(t)
			s.echo(t)
			require.Equal(t, before.Attrs().Index, look().Attrs().Index, "flannel exits if the interface is recreated")
			require.Equal(t, before.Attrs().MTU, look().Attrs().MTU)
		})
	}
}

func TestUserDevice_ExitsWhenInterfaceIsRemoved(t *testing.T) {
	n := newNamespace(t)
	openIn(t, n, deviceA)
	process, err := devicePID(deviceA)
	require.NoError(t, err)
	require.NotZero(t, process)
	n.do(t, func() error {
		l, err := netlink.LinkByName(deviceA)
		if err != nil {
			return err
		}
		return netlink.LinkDel(l) // as `ip link delete` does
	})
	require.Eventually(t, func() bool { left, err := devicePID(deviceA); return err == nil && left == 0 },
		20*time.Second, 10*time.Millisecond)

	openIn(t, n, deviceA)
	for range 2 {
		n.do(t, func() error { return Remove(deviceA) })
	}
	left, err := devicePID(deviceA)
	require.NoError(t, err)
	require.Zero(t, left)
	n.do(t, func() error {
		_, err := netlink.LinkByName(deviceA)
		require.ErrorAs(t, err, new(netlink.LinkNotFoundError))
		return nil
	})
}

func TestUserDevice_IsAdoptedBySecondAgent(t *testing.T) {
	n := newNamespace(t)
	openIn(t, n, deviceA)
	first, err := devicePID(deviceA)
	require.NoError(t, err)
	openIn(t, n, deviceA)
	second, err := devicePID(deviceA)
	require.NoError(t, err)
	require.Equal(t, first, second)
}
