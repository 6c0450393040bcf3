package shell

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/creack/pty"
	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"
)

// sftpServer is OpenSSH's, which scp needs.
const sftpServer = "/usr/lib/openssh/sftp-server"

// terminalLinger ends a session whose shell has exited, if a background job keeps its terminal open.
const terminalLinger = 5 * time.Second

// session runs one command. Errors of the channel are ignored: they mean that the client has left.
type session struct {
	channel ssh.Channel
	// terminal and device are the two ends of a pseudo-terminal, or nil. term is its type.
	terminal, device *os.File
	term             string
	started          bool
}

func serveSession(request ssh.NewChannel) {
	channel, requests, err := request.Accept()
	if err != nil {
		return
	}
	ctx, hangUp := context.WithCancel(context.Background())
	defer hangUp()
	s := &session{channel: channel}
	for r := range requests {
		command, err := s.handle(r)
		_ = r.Reply(err == nil, nil)
		if err == nil && command != nil {
			s.started = true
			// Nothing waits for the command, which may be waiting for this process: `systemctl restart muster`.
			go s.run(ctx, command)
		}
	}
	if s.terminal != nil {
		_ = s.terminal.Close()
		if !s.started {
			_ = s.device.Close()
		}
	}
}

// handle applies a request, and returns the shell's arguments if it starts the command.
func (s *session) handle(r *ssh.Request) (args []string, err error) {
	var text struct {
		Value string
		Rest  []byte `ssh:"rest"`
	}
	switch {
	case r.Type == "window-change" && s.terminal != nil:
		return nil, s.resize(r.Payload)
	case s.started:
	case r.Type == "shell":
		return []string{"-l"}, nil
	case ssh.Unmarshal(r.Payload, &text) != nil:
	case r.Type == "exec":
		return []string{"-c", text.Value}, nil
	case r.Type == "subsystem" && text.Value == "sftp":
		return []string{"-c", sftpServer}, nil
	case r.Type == "pty-req" && s.terminal == nil:
		s.term = text.Value
		if s.terminal, s.device, err = openTerminal(); err != nil {
			return nil, err
		}
		return nil, s.resize(text.Rest)
	}
	return nil, errors.ErrUnsupported
}

// openTerminal is like [pty.Open], but closing the terminal interrupts a read, and so hangs it up.
func openTerminal() (terminal, device *os.File, _ error) {
	blocking, device, err := pty.Open()
	if err != nil {
		return nil, nil, err
	}
	defer blocking.Close()
	fd, err := unix.FcntlInt(blocking.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, nil, errors.Join(err, device.Close())
	}
	_ = unix.SetNonblock(fd, true) // cannot fail on an open descriptor
	return os.NewFile(uintptr(fd), blocking.Name()), device, nil
}

func (s *session) resize(payload []byte) error {
	var size struct {
		Columns, Rows uint32
		Rest          []byte `ssh:"rest"`
	}
	if err := ssh.Unmarshal(payload, &size); err != nil {
		return err
	}
	raw, err := s.terminal.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) {
		// A terminal accepts any size.
		_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: uint16(size.Columns), Row: uint16(size.Rows)})
	})
}

// run runs the shell, reports its exit status and closes the channel.
func (s *session) run(ctx context.Context, args []string) {
	defer s.channel.Close()
	if signal.Ignored(unix.SIGHUP) {
		// The shell would inherit that, as under nohup, and outlive its connection. A handler is not inherited.
		signal.Notify(make(chan os.Signal, 1), unix.SIGHUP)
	}
	cmd := exec.CommandContext(ctx, "/bin/bash", args...) // the image contract requires it
	cmd.Env = environment()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: s.terminal != nil}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGHUP) }
	run := s.runWithPipes
	if s.terminal != nil {
		run = s.runInTerminal
	}
	if err := run(cmd); cmd.ProcessState == nil {
		fmt.Fprintf(s.channel.Stderr(), "cannot start a shell: %v\r\n", err)
	}
	if code := cmd.ProcessState.ExitCode(); code >= 0 { // without a status, ssh exits with 255
		_, _ = s.channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Status uint32 }{uint32(code)}))
	}
}

func (s *session) runWithPipes(cmd *exec.Cmd) error {
	cmd.Stdout = lossyWriter{s.channel}
	cmd.Stderr = lossyWriter{s.channel.Stderr()}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	go func() { // ends with the channel
		_, _ = io.Copy(stdin, s.channel)
		_ = stdin.Close()
	}()
	return cmd.Run()
}

func (s *session) runInTerminal(cmd *exec.Cmd) error {
	cmd.Env = append(cmd.Env, "TERM="+s.term)
	cmd.Stdin = s.device
	cmd.Stdout = s.device
	cmd.Stderr = s.device
	err := cmd.Start()
	_ = s.device.Close() // the command has its own descriptors
	if err != nil {
		return err
	}
	go func() { _, _ = io.Copy(s.terminal, s.channel) }() // ends with the channel
	var output sync.WaitGroup
	defer output.Wait()
	output.Go(func() { _, _ = io.Copy(s.channel, s.terminal) })
	err = cmd.Wait()
	return errors.Join(err, s.terminal.SetReadDeadline(time.Now().Add(terminalLinger)))
}

// lossyWriter drops what it cannot write, so that a command that ignores SIGHUP is not killed by SIGPIPE instead.
type lossyWriter struct{ to io.Writer }

func (w lossyWriter) Write(p []byte) (int, error) {
	_, _ = w.to.Write(p)
	return len(p), nil
}

// environment returns this process's variables, which include its proxy, without those that systemd gives to a service.
func environment() []string {
	service := []string{"NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "INVOCATION_ID", "JOURNAL_STREAM", "GOTRACEBACK"}
	inherited := slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(service, name)
	})
	return append([]string{"HOME=/root", "USER=root"}, inherited...)
}
