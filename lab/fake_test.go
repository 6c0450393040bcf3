package lab

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
)

// TestMain lets the test binary play every role. Without a subcommand it runs the tests, with "internal" it is a node's
// PID 1, and as /usr/local/bin/muster in a node it is the agent and the CLI. The fake agent announces itself by
// multicast and lists the peers that it has received from, which is all that the lab needs.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		if part, ok := fakeCommands[os.Args[1]]; ok {
			if err := part(os.Args[2:]); err != nil {
				fmt.Fprintln(os.Stderr, err)
				os.Exit(1)
			}
			os.Exit(0)
		}
	}
	// Use a private directory, because tests in other packages create mounts while these check for leaks.
	dir, err := os.MkdirTemp("", "lab-test-")
	if err == nil {
		err = os.Setenv("TMPDIR", dir)
	}
	code := 1
	if err == nil {
		code = m.Run()
	}
	if err = errors.Join(err, os.RemoveAll(dir)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

var fakeCommands map[string]func(args []string) error

func init() {
	fakeCommands = map[string]func(args []string) error{
		"internal": fakeInternal,
		"agent":    fakeAgent,
		"why":      fakeWhy,
		"lab-up":   fakeUp,
		"tell":     fakeSend,
		"hear":     fakeReceive,
		"orphan":   fakeOrphan,
		"echo":     fakeEcho,
		"ask":      fakePing,
	}
}

// fakeInternal runs PID 1, or pretends to stop the pods. That fails unless the agent is still running.
func fakeInternal(args []string) error {
	if args[0] != "stop-pods" {
		return Init(args[1:])
	}
	conn, err := net.Dial("unix", filepath.Join(agentDir, api.SocketName))
	if err != nil {
		return err
	}
	fmt.Println(fakePodsStopped)
	return conn.Close()
}

const fakePodsStopped = "the pods have stopped before the agent"

const fakeStamp = "/usr/local/fake-boots" // one byte per start of the agent

var fakeGroup = &net.UDPAddr{IP: net.IPv4(239, 77, 77, 77), Port: 7777}

// fakeAgent gets a role once it has discovered FAKE_ROLES nodes.
func fakeAgent([]string) error {
	enough, _ := strconv.Atoi(os.Getenv("FAKE_ROLES")) // never, if unset
	self := os.Getenv("MUSTER_HARDWARE_ID")
	stamp, err := os.OpenFile(fakeStamp, os.O_CREATE|os.O_APPEND|os.O_WRONLY|os.O_SYNC, 0o600)
	if err != nil {
		return err
	}
	if _, err := stamp.WriteString("x"); err != nil {
		return err
	}
	fmt.Println("fake agent of", self)
	listener, err := net.ListenMulticastUDP("udp4", nil, fakeGroup)
	if err != nil {
		return err
	}
	sender, err := net.DialUDP("udp4", nil, fakeGroup)
	if err != nil {
		return err
	}
	publish, err := fakeAPI()
	if err != nil {
		return err
	}
	received := map[string]bool{self: true}
	for buffer := make([]byte, 64); ; {
		if _, err := sender.Write([]byte(self)); err != nil {
			fmt.Println(err) // the link may be down
		}
		if err := listener.SetReadDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
			return err
		}
		for {
			n, _, err := listener.ReadFromUDP(buffer)
			if err != nil {
				break
			}
			received[string(buffer[:n])] = true
		}
		rows := []api.Node{{ID: self, Path: "self", Phase: "fake", Address: "10.1.0.1"}}
		if enough > 0 && len(received) >= enough {
			rows[0].Role, rows[0].Ready = "master", true
		}
		for id := range received {
			if id != self {
				rows = append(rows, api.Node{ID: id, Path: "lan"})
			}
		}
		publish(rows)
	}
}

// fakeAPI serves the agent's node list with the most recently published rows.
func fakeAPI() (publish func([]api.Node), err error) {
	if err := os.MkdirAll(agentDir, 0o700); err != nil {
		return nil, err
	}
	if err := os.Remove(filepath.Join(agentDir, api.SocketName)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	listener, err := net.Listen("unix", filepath.Join(agentDir, api.SocketName))
	if err != nil {
		return nil, err
	}
	var now atomic.Pointer[[]api.Node]
	now.Store(&[]api.Node{})
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/nodes", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(*now.Load())
	})
	go func() { _ = http.Serve(listener, mux) }()
	return func(rows []api.Node) { now.Store(&rows) }, nil
}

func fakeWhy([]string) error {
	fmt.Println("waiting for a second node")
	os.Exit(api.ExitFailed) // as for every unhealthy node
	return nil
}

// fakeUp runs `muster lab up` in a separate process, so that it can be killed. args are DIR, the number of nodes and an
// optional image.
func fakeUp(args []string) error {
	count, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	opts := Options{Dir: args[0], Nodes: count, Until: MilestoneReady}
	if len(args) > 2 {
		opts.Image = args[2]
	}
	l, err := New(opts)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(ctxForChild(), syscall.SIGINT)
	defer stop()
	return l.Up(ctx)
}

// fakeSend sends args[1] numbered datagrams to args[0].
func fakeSend(args []string) error {
	count, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	conn, err := net.Dial("udp4", args[0])
	if err != nil {
		return err
	}
	for i := range count {
		if _, err := fmt.Fprint(conn, i); err != nil && !strings.Contains(err.Error(), "refused") {
			return err
		}
	}
	return nil
}

// fakeReceive prints "ready", then counts the datagrams that arrive at args[0]. It prints the count once standard input
// is closed and nothing has arrived for the duration args[1].
func fakeReceive(args []string) error {
	quiet, err := time.ParseDuration(args[1])
	if err != nil {
		return err
	}
	conn, err := net.ListenPacket("udp4", args[0])
	if err != nil {
		return err
	}
	raw, err := conn.(*net.UDPConn).SyscallConn()
	if err != nil {
		return err
	}
	var forced error // overrides net.core.rmem_max
	if err := raw.Control(func(fd uintptr) {
		forced = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20)
	}); err != nil || forced != nil {
		return errors.Join(err, forced)
	}
	fmt.Println("ready")
	var reported atomic.Bool
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // wait for EOF
		reported.Store(true)
		_ = conn.SetReadDeadline(time.Now().Add(quiet))
	}()
	count := 0
	for buffer := make([]byte, 64); ; count++ {
		if _, _, err := conn.ReadFrom(buffer); err != nil {
			fmt.Println(count)
			return nil
		}
		if reported.Load() {
			if err := conn.SetReadDeadline(time.Now().Add(quiet)); err != nil {
				return err
			}
		}
	}
}

// fakeEcho echoes one TCP connection on args[0].
func fakeEcho(args []string) error {
	listener, err := net.Listen("tcp4", args[0])
	if err != nil {
		return err
	}
	conn, err := listener.Accept()
	if err != nil {
		return err
	}
	_, err = io.Copy(conn, conn)
	return errors.Join(err, conn.Close())
}

// fakePing checks that the echo server at args[0] returns a megabyte intact, then prints the round-trip time of one
// byte.
func fakePing(args []string) error {
	var conn net.Conn
	var err error
	for range 100 { // wait for the echo server
		if conn, err = net.Dial("tcp4", args[0]); err == nil {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	if err != nil {
		return err
	}
	defer conn.Close()
	sent := make([]byte, 1<<20)
	for i := range sent {
		sent[i] = byte(i * 7 >> 3)
	}
	wrote := make(chan error, 1)
	go func() {
		_, err := conn.Write(sent)
		wrote <- err
	}()
	back := make([]byte, len(sent))
	if _, err := io.ReadFull(conn, back); err != nil {
		return err
	}
	if err := <-wrote; err != nil {
		return err
	}
	if !bytes.Equal(sent, back) {
		return errors.New("what came back is not what was sent")
	}
	start := time.Now()
	if _, err := conn.Write(sent[:1]); err != nil {
		return err
	}
	if _, err := io.ReadFull(conn, back[:1]); err != nil {
		return err
	}
	fmt.Println(time.Since(start))
	return nil
}

// fakeOrphan leaves an orphaned process behind.
func fakeOrphan([]string) error {
	_, err := syscall.ForkExec("/usr/bin/sleep", []string{"sleep", "1000"}, &syscall.ProcAttr{
		Files: []uintptr{0}, Sys: &syscall.SysProcAttr{Setsid: true},
	})
	if errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("no sleep: %w", err)
	}
	return err
}
