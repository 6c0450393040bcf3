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

// replyRooted is the first byte of a node's PID 1, see [seed.rooted].
const replyRooted = '.'

// seed is a process that was started and does nothing yet: its starter first writes it down, then lets it grow. So
// there is no moment in which a crash leaves a process that nobody knows.
type seed struct {
	process processID
	log     string
	spec    *os.File
	reply   *os.File
}

// spawn starts "BINARY lab-init ROLE DIR NAME" in new namespaces, detached from terminal and session.
// It has extra, if there is one, as a further file.
func spawn(binary, role, dir, name string, namespaces uintptr, extra *os.File) (_ *seed, err error) {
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
	s := &seed{log: logPath, spec: specWriter, reply: replyReader}
	defer func() {
		if err != nil {
			s.drop()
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
	s.process, err = identify(cmd.Process.Pid)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	// From here on the process is known by pidfd and start time; [processID.kill] reaps it.
	_ = cmd.Process.Release()
	return s, nil
}

// rooted returns when the PID 1 of a node has its control groups, for which it executes its program a second
// time. During that, nobody finds its namespaces in /proc: the thread that executes takes the place of another
// that has already ended.
func (s *seed) rooted(ctx context.Context, name string) error {
	ctx, stop := s.limit(ctx)
	defer stop()
	switch _, err := io.ReadFull(s.reply, make([]byte, 1)); {
	case ctx.Err() != nil:
		return fmt.Errorf("start %s: %w", name, context.Cause(ctx))
	case errors.Is(err, io.EOF):
		return fmt.Errorf("start %s: its init ended%s", name, s.lastWords())
	case err != nil:
		return fmt.Errorf("start %s: %w", name, err)
	}
	return nil
}

// limit ends what is read from and written to the process with ctx, or after a minute: nobody needs longer to mount and
// listen, and a process that hangs must not hang the command.
func (s *seed) limit(ctx context.Context) (limited context.Context, stop func()) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	unwatch := context.AfterFunc(ctx, func() {
		_ = s.spec.SetDeadline(time.Unix(1, 0)) // wakes whoever waits; it reports
		_ = s.reply.SetDeadline(time.Unix(1, 0))
	})
	return ctx, func() {
		unwatch()
		cancel()
	}
}

// grow hands the process its task and returns when it reports that it is up.
func (s *seed) grow(ctx context.Context, name string, task any) error {
	defer s.drop()
	raw, err := json.Marshal(task)
	if err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	ctx, stop := s.limit(ctx)
	defer stop()
	_, err = s.spec.Write(raw)
	if err = errors.Join(err, s.spec.Close()); err != nil {
		return fmt.Errorf("start %s: hand over its task: %w%s", name, err, s.lastWords())
	}
	answer, err := io.ReadAll(io.LimitReader(s.reply, 4096))
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("start %s: %w", name, context.Cause(ctx))
	case err != nil:
		return fmt.Errorf("start %s: %w", name, err)
	case len(answer) == 0:
		return fmt.Errorf("start %s: its init ended%s", name, s.lastWords())
	case string(answer) != replyOK:
		return fmt.Errorf("start %s: %s", name, answer)
	}
	return nil
}

// drop closes the pipes; a process that has not been given its task then ends by itself.
func (s *seed) drop() {
	_ = s.spec.Close() // closing twice is harmless, and nothing is buffered
	_ = s.reply.Close()
}

func (s *seed) lastWords() string {
	raw, err := os.ReadFile(s.log)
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
		return enterGroups(roleGroupedNode, args[1], args[2])
	case roleRestartedNode:
		return initAgain(args[1], args[2])
	}
	reply := os.NewFile(replyFD, "reply")
	if args[0] == roleGroupedNode {
		if _, err := reply.Write([]byte{replyRooted}); err != nil {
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
		run, err = initRouter(raw)
	case roleSlow:
		run, err = initSlow(raw)
	case roleGroupedNode:
		var task nodeTask
		if err = json.Unmarshal(raw, &task); err == nil {
			run, err = initNode(&task)
		}
	default:
		err = fmt.Errorf("%w: role %q", ErrUsage, args[0])
	}
	answer := replyOK
	if err != nil {
		answer = err.Error()
	}
	_, werr := reply.WriteString(answer)
	if err := errors.Join(err, werr, reply.Close()); err != nil {
		return err
	}
	return run()
}
