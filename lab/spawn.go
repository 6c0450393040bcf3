package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/muster-edge/muster/internal/process"
)

// InitCommand is the hidden command that runs the muster binary as a node's PID 1 or as the process that holds a
// switch's network namespace. The binary in Options.Binary must pass the arguments that follow it to [Init].
const InitCommand = "lab-init"

// File descriptors of a process started by spawn.
const (
	specFD  = 3 // carries the task as JSON; EOF without a task means that the parent died
	replyFD = 4 // carries replyOK once the process is up, or an error message
	claimFD = 5 // switch only: the bound socket that claims the lab's subnet
	// mountsFD is for nodes only. It is the parent's mount namespace, to which the node returns on reboot (restart.go).
	mountsFD = 5
)

const replyOK = "ok"

// replyCgroupsReady is the first byte that a node's PID 1 sends; see [pendingProcess.waitForCgroups].
const replyCgroupsReady = '.'

// pendingProcess is a process that has started and is waiting for its task. The parent records it before sending the
// task, so a crash never leaves an untracked process.
type pendingProcess struct {
	process processID
	log     string
	spec    *os.File
	reply   *os.File
}

// spawn starts "BINARY internal lab-init ROLE DIR NAME" in new namespaces and a new session. The process inherits extra, if not
// nil, as an additional file descriptor.
func spawn(binary, role, dir, name string, namespaces uintptr, extra *os.File) (_ *pendingProcess, err error) {
	logPath := filepath.Join(dir, "log", name+".init.log")
	if err := os.MkdirAll(filepath.Dir(logPath), 0o700); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	defer log.Close()
	specReader, specWriter, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	defer specReader.Close()
	replyReader, replyWriter, err := os.Pipe()
	if err != nil {
		_ = specWriter.Close()
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	defer replyWriter.Close()
	p := &pendingProcess{log: logPath, spec: specWriter, reply: replyReader}
	defer func() {
		if err != nil {
			p.closePipes()
		}
	}()

	cmd := exec.Command(binary, process.InternalCommand, InitCommand, role, dir, name)
	cmd.Dir = "/"
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{specReader, replyWriter}
	if extra != nil {
		cmd.ExtraFiles = append(cmd.ExtraFiles, extra)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: namespaces}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w (a lab needs root and kernel namespaces)", name, err)
	}
	p.process, err = processIDOf(cmd.Process.Pid)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	// From here on the process is tracked by pidfd and start time, and [processID.kill] reaps it.
	_ = cmd.Process.Release()
	return p, nil
}

// waitForCgroups waits until a node's PID 1 has entered its cgroups and re-executed itself. During the exec its
// namespaces are missing from /proc, because the executing thread replaces a thread group leader that has already
// exited.
func (p *pendingProcess) waitForCgroups(ctx context.Context, name string) error {
	ctx, stop := p.withDeadline(ctx)
	defer stop()
	switch _, err := io.ReadFull(p.reply, make([]byte, 1)); {
	case ctx.Err() != nil:
		return fmt.Errorf("start %s: %w", name, context.Cause(ctx))
	case errors.Is(err, io.EOF):
		return fmt.Errorf("start %s: its init process exited%s", name, p.logTail())
	case err != nil:
		return fmt.Errorf("start %s: %w", name, err)
	}
	return nil
}

// withDeadline interrupts I/O with the process when ctx is done or after one minute. That is ample for mounting and
// listening, and a hung process must not hang the command.
func (p *pendingProcess) withDeadline(ctx context.Context) (limited context.Context, stop func()) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	unwatch := context.AfterFunc(ctx, func() {
		_ = p.spec.SetDeadline(time.Unix(1, 0)) // unblocks pending I/O, which reports the error
		_ = p.reply.SetDeadline(time.Unix(1, 0))
	})
	return ctx, func() {
		unwatch()
		cancel()
	}
}

// start sends the process its task and waits until it reports that it is up.
func (p *pendingProcess) start(ctx context.Context, name string, task any) error {
	defer p.closePipes()
	raw, err := json.Marshal(task)
	if err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	ctx, stop := p.withDeadline(ctx)
	defer stop()
	_, err = p.spec.Write(raw)
	if err = errors.Join(err, p.spec.Close()); err != nil {
		return fmt.Errorf("start %s: send its startup parameters: %w%s", name, err, p.logTail())
	}
	resp, err := io.ReadAll(io.LimitReader(p.reply, 4096))
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("start %s: %w", name, context.Cause(ctx))
	case err != nil:
		return fmt.Errorf("start %s: %w", name, err)
	case len(resp) == 0:
		return fmt.Errorf("start %s: its init process exited%s", name, p.logTail())
	case string(resp) != replyOK:
		return fmt.Errorf("start %s: %s", name, resp)
	}
	return nil
}

// saveAndStart saves the state, which must already name the process, and only then starts the process.
func (l *Lab) saveAndStart(ctx context.Context, s *state, p *pendingProcess, name string, task any) error {
	defer p.closePipes()
	if err := s.save(l.dir); err != nil {
		return err
	}
	return p.start(ctx, name, task)
}

// closePipes closes the pipes. A process that has not received its task then exits.
func (p *pendingProcess) closePipes() {
	_ = p.spec.Close() // closing twice is harmless, and nothing is buffered
	_ = p.reply.Close()
}

func (p *pendingProcess) logTail() string {
	raw, err := os.ReadFile(p.log)
	if err != nil || len(raw) == 0 {
		return ""
	}
	lines := strings.Split(strings.TrimSpace(string(raw)), "\n")
	return ": " + strings.Join(lines[max(0, len(lines)-3):], "; ")
}

// Init implements the hidden command; args are ROLE, DIR and NAME. It returns only if startup fails or the process is
// terminated.
func Init(args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("%w: %s is internal to `muster lab` and cannot be run directly", ErrUsage, InitCommand)
	}
	switch args[0] {
	case roleNode: // its task waits in the pipe
		return enterCgroups(roleCgroupNode, args[1], args[2])
	case roleRestartedNode:
		return initAfterRestart(args[1], args[2])
	}
	reply := os.NewFile(replyFD, "reply")
	if args[0] == roleCgroupNode {
		if _, err := reply.Write([]byte{replyCgroupsReady}); err != nil {
			return err
		}
	}
	raw, err := io.ReadAll(os.NewFile(specFD, "task"))
	if err != nil || len(raw) == 0 {
		return fmt.Errorf("%w: %s received no startup parameters; it is internal to `muster lab` and cannot "+
			"be run directly", ErrUsage, InitCommand)
	}
	var run func() error
	switch args[0] {
	case roleSwitch:
		run, err = initSwitch()
	case roleRouter:
		run, err = initRouter()
	case roleDelay:
		run, err = initDelay(raw)
	case roleCgroupNode:
		var task nodeTask
		if err = json.Unmarshal(raw, &task); err == nil {
			run, err = initNode(&task)
		}
	default:
		err = fmt.Errorf("%w: role %q", ErrUsage, args[0])
	}
	resp := replyOK
	if err != nil {
		resp = err.Error()
	}
	_, werr := reply.WriteString(resp)
	if err := errors.Join(err, werr, reply.Close()); err != nil {
		return err
	}
	return run()
}
