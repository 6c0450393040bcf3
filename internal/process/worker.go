//go:build linux

package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ErrKilled means that a worker received SIGKILL from another process or from the kernel's OOM killer.
var ErrKilled = errors.New("killed by SIGKILL")

const (
	// niceValue gives a worker a lower CPU priority than everything else on the machine.
	niceValue = 10
	// timerSlack is how late a worker's timers may fire. Without it, the Go runtime wakes up every 20 µs while the
	// worker reads and writes files.
	timerSlack = time.Millisecond
	// cleanupTimeout is how long a cancelled worker may clean up before it is killed.
	cleanupTimeout = 30 * time.Second
	// maxLineSize bounds a request and each line of a worker's output, in bytes.
	maxLineSize = 4 << 20
	// maxStderrSize is how many bytes of a worker's standard error are kept. A Go crash begins with its cause.
	maxStderrSize = 512
)

// RunWorker runs this binary with one argument, at low priority, and waits for it to exit. The worker calls
// [EnterWorker] to get request, which must be a single line. receive is called with each line of the worker's standard
// output. If it fails, the worker is cancelled and RunWorker returns that error. If ctx is done, the worker is
// cancelled and RunWorker returns the context's error. A worker that does not exit with 0 gives an [*Error].
func RunWorker(ctx context.Context, command string, request []byte, receive func(line []byte) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	cmd, err := selfCommand(ctx, nil, command)
	if err != nil {
		return err
	}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	stderr := Buffer{Limit: maxStderrSize}
	cmd.Stderr, cmd.Cancel, cmd.WaitDelay = &stderr, stdin.Close, cleanupTimeout
	if err := startLowPriority(cmd); err != nil {
		return &Error{Command: command, Err: err}
	}
	_, _ = stdin.Write(slices.Concat(request, []byte("\n"))) // if the worker has exited, Wait reports why
	if err := readLines(stdout, receive); err != nil {
		cancel(err)
		_, _ = io.Copy(io.Discard, stdout) // the worker must not block while it cleans up
	}
	err = cmd.Wait()
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err == nil:
		return nil
	case wasKilled(cmd.ProcessState):
		err = ErrKilled
	}
	firstLine, _, _ := strings.Cut(stderr.String(), "\n")
	return &Error{Command: command, Stderr: firstLine, Err: err}
}

// EnterWorker is the first call in a worker. It returns the request, and a context that is cancelled when the parent
// cancels the worker or dies: both close the worker's standard input.
func EnterWorker(ctx context.Context) (context.Context, []byte, error) {
	// The agent is protected from the OOM killer. Its workers must not inherit that: their work can be repeated.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
	// Handle SIGPIPE, so that the worker can still clean up when writes fail because its parent has died. signal.Ignore
	// would not do, because child processes inherit it.
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
	request, err := bufio.NewReader(io.LimitReader(os.Stdin, maxLineSize)).ReadBytes('\n')
	if err != nil {
		return nil, nil, fmt.Errorf("read worker request: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	go func() { // runs until the process exits
		defer cancel()
		_, _ = io.Copy(io.Discard, os.Stdin)
	}()
	return ctx, request, nil
}

// readLines calls receive for each line of r. It drops an unterminated last line, which a killed worker may leave.
func readLines(r io.Reader, receive func(line []byte) error) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineSize)
	lines.Split(func(data []byte, _ bool) (int, []byte, error) { return bufio.ScanLines(data, false) })
	for lines.Scan() {
		if err := receive(lines.Bytes()); err != nil {
			return err
		}
	}
	return lines.Err()
}

func wasKilled(state *os.ProcessState) bool {
	if state == nil {
		return false
	}
	status, ok := state.Sys().(syscall.WaitStatus)
	return ok && status.Signal() == unix.SIGKILL
}

// startLowPriority starts cmd with niceValue and timerSlack. Linux keeps both settings per thread, and a Go program has
// several threads before its parent could change them. They are therefore set on a dedicated thread of this process,
// from which the child inherits them.
func startLowPriority(cmd *exec.Cmd) error {
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
		// Go never terminates the main thread, so its settings must not be changed. Keep it locked, so that the next
		// attempt runs on another thread.
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread()
			started <- startLowPriority(cmd)
			return
		}
		// Best effort: without these the worker finishes sooner, and the machine is busier.
		_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), niceValue)
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0, 0, 0)
		started <- cmd.Start()
	}()
	return <-started
}
