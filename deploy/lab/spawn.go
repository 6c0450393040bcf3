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
)

// InitCommand is the hidden command by which the muster binary becomes PID 1 of a node or the holder of a switch. A
// binary that is given as Options.Binary hands everything after that word to [Init].
const InitCommand = "lab-init"

// File descriptors of a process started by spawn.
const (
	specFD  = 3 // it reads its task from here, as JSON; end of file without one means that its starter died
	replyFD = 4 // it writes replyOK here once it is up, or what went wrong
	claimFD = 5 // switch only: the bound socket that claims its part of the underlay
	// mountsFD is a node's only: the mount namespace of its starter, in which the node restarts (restart.go).
	mountsFD = 5
)

const replyOK = "ok"

// replyCgroupsReady is the first byte of a node's PID 1, see [pendingProcess.waitForCgroups].
const replyCgroupsReady = '.'

// pendingProcess is a process that was started and does nothing yet: its starter first writes it down, then lets it
// grow. So there is no moment in which a crash leaves a process that nobody knows.
type pendingProcess struct {
	process processID
	log     string
	spec    *os.File
	reply   *os.File
}

// spawn starts "BINARY lab-init ROLE DIR NAME" in new namespaces, detached from terminal and session.
// It has extra, if there is one, as a further file.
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

	cmd := exec.Command(binary, InitCommand, role, dir, name)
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
	// From here on the process is known by pidfd and start time; [processID.kill] reaps it.
	_ = cmd.Process.Release()
	return p, nil
}

// waitForCgroups returns when the PID 1 of a node has its control groups, for which it executes its program a second
// time. During that, nobody finds its namespaces in /proc: the thread that executes takes the place of another
// that has already ended.
func (p *pendingProcess) waitForCgroups(ctx context.Context, name string) error {
	ctx, stop := p.withDeadline(ctx)
	defer stop()
	switch _, err := io.ReadFull(p.reply, make([]byte, 1)); {
	case ctx.Err() != nil:
		return fmt.Errorf("start %s: %w", name, context.Cause(ctx))
	case errors.Is(err, io.EOF):
		return fmt.Errorf("start %s: its init ended%s", name, p.logTail())
	case err != nil:
		return fmt.Errorf("start %s: %w", name, err)
	}
	return nil
}

// withDeadline ends what is read from and written to the process with ctx, or after a minute: nobody needs longer to
// mount and listen, and a process that hangs must not hang the command.
func (p *pendingProcess) withDeadline(ctx context.Context) (limited context.Context, stop func()) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	unwatch := context.AfterFunc(ctx, func() {
		_ = p.spec.SetDeadline(time.Unix(1, 0)) // wakes whoever waits; it reports
		_ = p.reply.SetDeadline(time.Unix(1, 0))
	})
	return ctx, func() {
		unwatch()
		cancel()
	}
}

// start hands the process its task and returns when it reports that it is up.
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
		return fmt.Errorf("start %s: hand over its task: %w%s", name, err, p.logTail())
	}
	resp, err := io.ReadAll(io.LimitReader(p.reply, 4096))
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("start %s: %w", name, context.Cause(ctx))
	case err != nil:
		return fmt.Errorf("start %s: %w", name, err)
	case len(resp) == 0:
		return fmt.Errorf("start %s: its init ended%s", name, p.logTail())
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

// closePipes closes the pipes; a process that has not been given its task then ends by itself.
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

// Init is the body of the hidden command: args are ROLE, DIR and NAME. It returns only when it could not
// start or was told to end.
func Init(args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("%w: %s is started by `muster lab`, not by hand", ErrUsage, InitCommand)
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
		return fmt.Errorf("%w: %s got no task: it is started by `muster lab`, not by hand", ErrUsage, InitCommand)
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
