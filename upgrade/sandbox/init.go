package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// spec is what the first process in the sandbox is to do.
type spec struct {
	Dir      string
	Mounted  bool // the tree is the mount at treeFD, and not at Dir
	Emulator string
	Timeout  time.Duration
	Commands []Command
}

const (
	// initProcessName is the name by which this program knows that it is to be the sandbox's first process.
	initProcessName = "muster-sandbox"
	treeFD          = 3

	exitUnavailable = 3
	exitGoRuntime   = 2 // of a Go program that the runtime ends
)

// Whatever program has this package can be the first process, a test too. It never comes to its own main function.
func init() {
	if len(os.Args) != 1 || os.Args[0] != initProcessName || os.Getpid() != 1 {
		return
	}
	if err := serve(); err != nil {
		fmt.Fprint(os.Stderr, err)
		os.Exit(exitUnavailable)
	}
	os.Exit(0)
}

// serve runs on the process's first thread, which an init function keeps: what a thread gives up, its children lack.
func serve() error {
	var o spec
	if err := json.NewDecoder(os.Stdin).Decode(&o); err != nil {
		return fmt.Errorf("read what to run: %w", err)
	}
	// When memory ends, the sandbox goes first. Best effort: the file may be hidden in a container.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
	// Another user namespace inside would bring all capabilities back. Best effort, as it would bring them for
	// nothing outside.
	_ = os.WriteFile("/proc/sys/user/max_user_namespaces", []byte("0"), 0)
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	if err := enterRoot(o); err != nil {
		return err
	}
	if err := dropInherited(); err != nil {
		return err
	}
	if err := dropPrivileges(); err != nil {
		return err
	}
	if err := filterSyscalls(); err != nil {
		return err
	}
	results := json.NewEncoder(os.Stdout)
	for _, command := range o.Commands {
		if o.Emulator != "" {
			command.Args = append([]string{emulatorPath}, command.Args...)
		}
		result := run(command, o.Timeout, null)
		if err := results.Encode(result); err != nil || result.KillReason != "" {
			return err
		}
	}
	return nil
}

// dropInherited withholds from the programs what namespaces do not isolate: the caller's file descriptors and session
// keyring.
func dropInherited() error {
	const firstAfterStderr = 3
	if err := unix.CloseRange(firstAfterStderr, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("close inherited file descriptors: %w", err)
	}
	// Best effort: a kernel may have no keyrings, and container runtimes block the call. filterSyscalls blocks it, too.
	_, _ = unix.KeyctlInt(unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0, 0, 0)
	return nil
}

// dropPrivileges leaves the programs no rights, and bounds what they take.
func dropPrivileges() error {
	for capability := uintptr(0); ; capability++ {
		if capability == unix.CAP_DAC_OVERRIDE { // or they could not read what is root's alone
			continue
		}
		err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0)
		if errors.Is(err, unix.EINVAL) && capability > unix.CAP_DAC_OVERRIDE { // the kernel has no more of them
			break
		}
		if err != nil {
			return fmt.Errorf("give up capability %d: %w", capability, err)
		}
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("give up privileges: %w", err)
	}
	for _, limit := range []struct {
		resource int
		max      uint64
	}{
		{unix.RLIMIT_NPROC, 256},
		{unix.RLIMIT_DATA, 1 << 30}, // of each process; K3s takes a tenth of that to say its version
		{unix.RLIMIT_FSIZE, tmpfsSize},
		{unix.RLIMIT_NOFILE, 256},
		{unix.RLIMIT_CORE, 0},
	} {
		if err := unix.Setrlimit(limit.resource, &unix.Rlimit{Cur: limit.max, Max: limit.max}); err != nil {
			return fmt.Errorf("set limit %d: %w", limit.resource, err)
		}
	}
	return nil
}

// environment is that of a service, as far as a program may need it to start.
var environment = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/tmp", "LC_ALL=C"}

// run runs a program, and ends whatever it leaves behind.
func run(command Command, timeout time.Duration, null *os.File) (r Result) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var out tailBuffer
	cmd := exec.CommandContext(ctx, command.Args[0], command.Args[1:]...)
	cmd.Env, cmd.Dir = append(slices.Clone(environment), command.Env...), "/"
	cmd.Stdin, cmd.Stdout, cmd.Stderr = null, &out, &out
	cmd.WaitDelay = time.Second // what it left behind may hold its output open
	err := cmd.Run()
	killAll()

	r.Output = string(out.last)
	var exit *exec.ExitError
	switch {
	case out.overflowed:
		r.KillReason, r.Code = "it writes without an end", -1
	case ctx.Err() != nil:
		r.KillReason, r.Code = fmt.Sprintf("it did not end within %s", timeout), -1
	case errors.As(err, &exit):
		r.Code = exit.ExitCode()
		if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			r.Signal = status.Signal()
		}
	case errors.As(err, &r.Errno):
		r.Code = -1
	}
	return r
}

// killAll ends every process in the sandbox but this one, the first: -1 is everybody who can be seen. A process that is
// just being made is caught, too: fork(2) begins anew when a signal came, and then the process is gone.
func killAll() {
	_ = unix.Kill(-1, unix.SIGKILL) // an error says that there is none
	for {
		_, err := unix.Wait4(-1, nil, 0, nil)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// tailBuffer keeps the end of what a program writes.
type tailBuffer struct {
	last       []byte
	written    int
	overflowed bool
}

const (
	keptOutputBytes = 16 << 10
	maxOutputBytes  = 1 << 20
)

var errOutputLimit = errors.New("too much output")

// Write fails once it was too much: then the program's end of the pipe is closed.
func (t *tailBuffer) Write(text []byte) (int, error) {
	if t.written += len(text); t.written > maxOutputBytes {
		t.overflowed = true
		return 0, errOutputLimit
	}
	t.last = append(t.last, text...)
	t.last = slices.Clone(t.last[max(0, len(t.last)-keptOutputBytes):])
	return len(text), nil
}
