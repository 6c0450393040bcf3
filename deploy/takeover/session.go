package takeover

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade/image"
)

// ErrSSH means that no SSH session was established. ssh has already printed the reason.
var ErrSSH = errors.New("could not open a shell over SSH")

// ErrDisconnected means that the connection was lost. Nothing was changed on the machine.
var ErrDisconnected = errors.New("the connection closed before the takeover started; the machine was not changed")

//go:embed session.sh
var script string

// bannerPrefix marks the script's first line of output, which may follow output from the login shell.
const bannerPrefix = "muster-takeover "

// sudoFailed is the exit status of a session whose user cannot become root (EX_NOPERM).
const sudoFailed = 77

// Session is a connection to a takeover target. Closing it before [Session.Start] returns leaves the machine unchanged.
type Session struct {
	// Platform is the machine's image platform, such as linux/amd64.
	Platform string

	ssh    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Reader
}

// Connect logs in to the machine that s names, using the user's ssh client.
func Connect(ctx context.Context, s SSH) (*Session, error) {
	// The login shell can be any shell. Users other than root go through sudo.
	asRoot := fmt.Sprintf(`as=; [ "$(id -u)" = 0 ] || { as="sudo -n"; $as sh -c : </dev/null || exit %d; }; `+
		`exec $as sh -c "$1" sh "$HOME" "${SSH_CONNECTION:-}"`, sudoFailed)
	cmd := s.command(ctx, "", "exec sh -c "+shellQuote(asRoot)+" sh "+shellQuote(script))
	to, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	from, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	cmd.Stderr = sanitize.Writer(os.Stderr) // password prompts use the terminal directly
	cmd.WaitDelay = time.Second             // a ControlPersist master may keep the pipe open
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSSH, err)
	}
	c := &Session{ssh: cmd, stdin: to, stdout: bufio.NewReader(from)}
	var output string // the last line from the login shell
	for {
		line, err := c.stdout.ReadString('\n')
		output = cmp.Or(strings.TrimSpace(line), output)
		if err != nil {
			return nil, connectError(s.Target, c.Close(), output)
		}
		if machine, ok := strings.CutPrefix(line, bannerPrefix); ok {
			c.Platform, err = parsePlatform(machine)
			if err != nil {
				_ = c.Close() // nothing is running on the target
				return nil, err
			}
			return c, nil
		}
	}
}

// connectError explains why a session ended before the script started. exitErr is the result of ssh.
func connectError(target string, exitErr error, output string) error {
	const sshFailed = 255 // any other status is the remote command's
	exit, exited := errors.AsType[*exec.ExitError](exitErr)
	switch {
	case exited && exit.ExitCode() == sudoFailed:
		return fmt.Errorf("logged in to %s, but `sudo -n` failed there; connect as root, or as a user who may use "+
			"sudo without a password", target)
	case exited && exit.ExitCode() == sshFailed:
		return fmt.Errorf("%s: %w", target, ErrSSH)
	}
	err := fmt.Errorf("%s: %w: the session ended without running the command", target, ErrSSH)
	if output != "" { // such as a cloud image's request to log in as another user
		err = fmt.Errorf("%w, and printed %.200q", err, output)
	}
	return errors.Join(err, exitErr)
}

// parsePlatform parses the output of `uname -sm`.
func parsePlatform(machine string) (string, error) {
	switch machine = sanitize.Line(strings.TrimSpace(machine)); machine {
	case "Linux x86_64":
		return "linux/amd64", nil
	case "Linux aarch64":
		return "linux/arm64", nil
	}
	return "", fmt.Errorf("unsupported system %q; takeover requires Linux on amd64 or arm64", machine)
}

// Preflight sends the image's muster binary and kernel, and returns the machine's response. It changes nothing on the
// machine.
func (c *Session) Preflight(r Request, i Image, progress func(image.Progress)) (resp Response, err error) {
	var binary bytes.Buffer
	packed, _ := gzip.NewWriterLevel(&binary, gzip.BestSpeed) // the level is valid
	if _, err := packed.Write(i.binary); err != nil {
		return resp, err
	}
	if err := packed.Close(); err != nil {
		return resp, err
	}
	r.Image, r.KernelSize = i.Identity.ID, int64(len(i.kernel))
	r.Cmdline = strings.TrimSpace(i.cmdline + " " + r.Cmdline)
	r.InitrdSize, r.SlotSize, r.MemorySize = i.initrdSize, i.slotSize, i.memorySize
	sent := progressWriter{c.stdin, "upload muster and the kernel", 0, int64(binary.Len()) + r.KernelSize, progress}
	if _, err = fmt.Fprintf(c.stdin, "%d\n", binary.Len()); err == nil {
		_, err = io.Copy(&sent, &binary)
	}
	if err == nil {
		err = send(c.stdin, r)
	}
	if err == nil {
		_, err = io.Copy(&sent, bytes.NewReader(i.kernel))
	}
	if err == nil {
		err = c.receive(&resp)
	}
	if err != nil {
		return resp, fmt.Errorf("%w (%w)", ErrDisconnected, err)
	}
	return resp, nil
}

// Start sends the live system and makes the machine boot it. A node waits for its reboot lock first, and waitingFor
// describes the wait.
func (c *Session) Start(i Image, deferred bool, progress func(image.Progress)) (waitingFor string, err error) {
	system, err := os.Open(i.initrdPath)
	if err != nil {
		return "", err
	}
	defer system.Close() // read-only
	sent := progressWriter{c.stdin, "upload the installer", 0, i.initrdSize, progress}
	if _, err := io.Copy(&sent, system); err != nil {
		return "", fmt.Errorf("%w (%w)", ErrDisconnected, err)
	}
	progress(image.Progress{Step: "boot the installer"})
	if _, err = c.readResult(); err == nil {
		err = send(c.stdin, struct{}{})
	}
	if err != nil || !deferred {
		return "", err
	}
	if waitingFor, err = c.readResult(); errors.Is(err, io.EOF) {
		return "", nil // the node rebooted immediately
	}
	return waitingFor, err
}

func (c *Session) readResult() (waitingFor string, err error) {
	var r result
	if err := c.receive(&r); err != nil {
		return "", fmt.Errorf("%w (%w)", ErrDisconnected, err)
	}
	if r.Error != "" {
		return "", fmt.Errorf("nothing was changed: %s", r.Error)
	}
	return r.WaitingFor, nil
}

// receive decodes the machine's next message.
func (c *Session) receive(message any) error {
	line, err := c.stdout.ReadBytes('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(sanitize.JSON(line, sanitize.Text), message)
}

// closeTimeout is how long the machine has to close the connection.
const closeTimeout = 20 * time.Second

// Close closes the session and waits for ssh to exit.
func (c *Session) Close() error {
	_ = c.stdin.Close() // it may already be closed
	stop := time.AfterFunc(closeTimeout, func() { _ = c.ssh.Process.Kill() })
	defer stop.Stop()
	return c.ssh.Wait()
}

// progressWriter reports the number of bytes written.
type progressWriter struct {
	w           io.Writer
	step        string
	done, total int64
	progress    func(image.Progress)
}

func (c *progressWriter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.done += int64(n)
	c.progress(image.Progress{Step: c.step, Done: c.done, Total: c.total})
	return n, err
}

// shellQuote quotes text as a single shell word.
func shellQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
