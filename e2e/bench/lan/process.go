package lan

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// StopTimeout is the grace period between SIGTERM and SIGKILL.
const StopTimeout = 5 * time.Second

// Process is a background process that logs to a file.
type Process struct {
	name string
	log  string
	cmd  *exec.Cmd
	done chan struct{}
	err  error // valid once done is closed
}

// Start starts cmd with its output in the file log. It gets its own process group, so that Ctrl-C reaches only the
// driver, which then shuts down in order.
func Start(name string, cmd *exec.Cmd, log string) (*Process, error) {
	file, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	defer file.Close()
	cmd.Stdout, cmd.Stderr = file, file
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &Process{name: name, log: log, cmd: cmd, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		p.err = cmd.Wait()
	}()
	return p, nil
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process exits.
func (p *Process) Done() <-chan struct{} { return p.done }

// Exited reports whether the process has exited. For a non-zero exit status it also returns an error with the last
// lines of output.
func (p *Process) Exited() (bool, error) {
	select {
	case <-p.done:
	default:
		return false, nil
	}
	if p.err == nil {
		return true, nil
	}
	return true, fmt.Errorf("%s: %w: %s", p.name, p.err, p.Tail())
}

// Tail returns the last lines of the process's output, on one line.
func (p *Process) Tail() string {
	content, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	return Tail(content)
}

// Tail returns the last lines of an output, on one line, short enough for an error message.
func Tail(output []byte) string {
	const lines, size = 5, 800
	all := strings.Split(strings.TrimSpace(string(output)), "\n")
	tail := strings.Join(all[max(0, len(all)-lines):], " | ")
	return tail[max(0, len(tail)-size):]
}

// Stop sends SIGTERM, then SIGKILL after StopTimeout, and waits for the process to exit.
func (p *Process) Stop() error {
	if exited, _ := p.Exited(); exited {
		return nil
	}
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", p.name, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), StopTimeout)
	defer cancel()
	select {
	case <-p.done:
		return nil
	case <-ctx.Done():
	}
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", p.name, err)
	}
	<-p.done
	return nil
}
