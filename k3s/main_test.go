package k3s

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/internal/testcache"
)

// delayedExit lets goroutines finish before the leak check. goleak waits only half a second, which is too short on a
// busy machine.
type delayedExit struct{ *testing.M }

func (m delayedExit) Run() int {
	code := m.M.Run()
	time.Sleep(2 * time.Second)
	return code
}

// TestMain also acts as the fake K3s and the fake containerd shim, when the test binary runs under their names.
func TestMain(m *testing.M) {
	switch filepath.Base(os.Args[0]) {
	case "k3s":
		fakeK3s(filepath.Dir(os.Args[0]), os.Args[1:])
	case "containerd-shim-runc-v2":
		fakeShim(os.Args[1:])
	default:
		// The race detector makes every process sleep for a second at exit.
		if err := os.Setenv("GORACE", "atexit_sleep_ms=0"); err != nil {
			panic(err)
		}
		goleak.VerifyTestMain(delayedExit{m})
	}
}

// fakeStart is the fake K3s's record of one start.
type fakeStart struct {
	PID  int
	Args []string
	Env  []string
}

// fakeK3s runs until SIGTERM. It exits immediately if its directory contains a file named "die".
func fakeK3s(dir string, args []string) {
	if args[0] == "--version" {
		appendLine(filepath.Join(dir, "asked"), "version")
		version, err := os.ReadFile(filepath.Join(dir, "version"))
		if err != nil {
			version = []byte("v1.36.3+k3s1")
		}
		fmt.Printf("k3s version %s (abcdef12)\ngo version go1.26.0\n", version)
		return
	}
	if len(args) > 1 && args[1] == "--help" {
		if strings.Contains(strings.Join(args, " "), "--kublet-arg") {
			fmt.Println("Incorrect Usage: flag provided but not defined: -kublet-arg")
		} else if args[len(args)-1] == "--"+undefinedFlag {
			fmt.Println("Incorrect Usage: flag provided but not defined: -" + undefinedFlag)
		}
		fmt.Println("\nNAME:")
		return
	}
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	note, err := json.Marshal(fakeStart{PID: os.Getpid(), Args: args, Env: os.Environ()})
	if err != nil {
		panic(err)
	}
	fmt.Println("fake k3s", args)
	appendLine(filepath.Join(dir, "starts"), string(note))
	if _, err := os.Stat(filepath.Join(dir, "die")); err == nil {
		os.Exit(3)
	}
	<-term
}

// fakeShim is a shim with one child process as its container.
func fakeShim(args []string) {
	if len(args) == 0 {
		child := exec.Command(os.Args[0], "container")
		if err := child.Start(); err != nil {
			panic(err)
		}
		fmt.Println(child.Process.Pid)
	}
	<-time.After(time.Minute) // in case the test crashes
}

func appendLine(path, line string) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err == nil {
		_, err = f.WriteString(line + "\n")
	}
	if err != nil {
		panic(err)
	}
	_ = f.Close() // the line is already written
}

// installFake links or copies the test binary to path.
func installFake(t *testing.T, path string) {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	if os.Link(self, path) == nil {
		return
	}
	binary, err := os.ReadFile(self)
	require.NoError(t, err)
	systemtest.WriteExecutable(t, path, binary)
}

// machine is a machine in a directory, with a fake K3s installed.
type machine struct {
	t    *testing.T
	root string
	// bin is the directory of the fake K3s.
	bin string
}

const fakeSystemctl = "../lab/systemctl"

func newMachine(t *testing.T) *machine {
	t.Helper()
	testcache.DependOn(t, fakeSystemctl)
	m := &machine{t: t, root: t.TempDir()}
	m.bin = filepath.Join(m.root, "usr/bin")
	installFake(t, filepath.Join(m.bin, "k3s"))
	require.NoError(t, os.MkdirAll(m.path("/var/log"), 0o755))
	t.Cleanup(m.stopK3s)
	return m
}

func (m *machine) options() Options {
	return Options{Root: m.root, DownloadDir: m.path("/download"), RunDir: m.path("/run/muster")}
}

// systemctl runs the lab's fake systemctl, which starts K3s from the unit file as systemd would.
func (m *machine) systemctl(ctx context.Context, args ...string) (string, error) {
	return process.Output(ctx, "env", append([]string{"LAB_ROOT=" + m.root, fakeSystemctl}, args...)...)
}

func (m *machine) journal(context.Context, string) (string, error) {
	text, err := os.ReadFile(m.path("/var/log/k3s.log"))
	return string(text), err
}

// driver returns a new driver, which is closed with the test.
func (m *machine) driver() *Driver {
	d := newDriver(m.options(), systemd{m.root, m.systemctl, m.journal})
	m.t.Cleanup(func() { require.NoError(m.t, d.Close()) })
	return d
}

func (m *machine) path(path string) string { return filepath.Join(m.root, path) }

func (m *machine) write(path, text string) {
	m.t.Helper()
	require.NoError(m.t, os.MkdirAll(filepath.Dir(m.path(path)), 0o755))
	require.NoError(m.t, os.WriteFile(m.path(path), []byte(text), 0o600))
}

// starts returns the starts of the fake K3s so far.
func (m *machine) starts() []fakeStart {
	text, err := os.ReadFile(filepath.Join(m.bin, "starts"))
	if os.IsNotExist(err) {
		return nil
	}
	require.NoError(m.t, err)
	var all []fakeStart
	for _, line := range strings.SplitAfter(string(text), "\n") {
		var s fakeStart
		if strings.HasSuffix(line, "\n") { // otherwise the line is incomplete
			require.NoError(m.t, json.Unmarshal([]byte(line), &s))
			all = append(all, s)
		}
	}
	return all
}

// waitStarts waits for the n-th start.
func (m *machine) waitStarts(n int) fakeStart {
	m.t.Helper()
	m.eventually(func() bool { return len(m.starts()) >= n }, "start %d", n)
	return m.starts()[n-1]
}

func (m *machine) eventually(is func() bool, what string, args ...any) {
	m.t.Helper()
	require.Eventually(m.t, is, 20*time.Second, 2*time.Millisecond, fmt.Sprintf(what, args...))
}

// stopK3s stops a K3s that the test has left running.
func (m *machine) stopK3s() {
	left, err := filepath.Glob(m.path("/run/*.wanted"))
	require.NoError(m.t, err)
	for _, wanted := range left {
		unit := strings.TrimSuffix(filepath.Base(wanted), ".wanted")
		_, err := m.systemctl(context.Background(), "stop", unit)
		require.NoError(m.t, err)
	}
}

func alive(pid int) bool {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(stat), ") Z ")
}

func requireFile(t *testing.T, path, want string) {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, want, string(text))
}

func sha(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

func serve(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(text)) }
}

// smallDisk mounts a 64 KiB tmpfs on dir.
func smallDisk(t *testing.T, dir string) {
	t.Helper()
	systemtest.Needs(t, "root")
	require.NoError(t, unix.Mount("muster-test", dir, "tmpfs", 0, "size=64k"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
}

func requireEmpty(t *testing.T, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, entries)
}
