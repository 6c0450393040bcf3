package takeover

import (
	"bufio"
	"bytes"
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

// ErrSSH says that no session came to be; ssh has said why.
var ErrSSH = errors.New("ssh gave no connection to a shell")

// ErrCut says that the connection ended. Nothing was changed on the machine.
var ErrCut = errors.New("the connection ended before the machine left its system; nothing was changed there")

//go:embed session.sh
var script string

// greeting begins the first line of the script: shells may say something before.
const greeting = "muster-takeover "

// Session is a connection to a machine that may be taken over. Closing it before [Session.Start] has returned leaves the
// machine as it is.
type Session struct {
	// Platform of the machine, as images have it: linux/amd64.
	Platform string

	ssh  *exec.Cmd
	to   io.WriteCloser
	from *bufio.Reader
}

// Connect logs in to a machine, in the way that somebody's ssh does: s names the machine.
func Connect(ctx context.Context, s SSH) (*Session, error) {
	// The login shell may be any; sudo is for who cannot come as root.
	const asRoot = `as=; [ "$(id -u)" = 0 ] || as="sudo -n"; exec $as sh -c "$1" sh "$HOME" "${SSH_CONNECTION:-}"`
	cmd := s.command(ctx, "", "exec sh -c "+quote(asRoot)+" sh "+quote(script))
	to, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	from, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	cmd.Stderr = sanitize.Writer(os.Stderr) // a question for a password comes by the terminal, anything else here
	cmd.WaitDelay = time.Second             // a ControlPersist master may keep the pipe open
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSSH, err)
	}
	c := &Session{ssh: cmd, to: to, from: bufio.NewReader(from)}
	for {
		line, err := c.from.ReadString('\n')
		if err != nil {
			return nil, errors.Join(ErrSSH, c.Close())
		}
		if machine, ok := strings.CutPrefix(line, greeting); ok {
			c.Platform, err = platform(machine)
			if err != nil {
				_ = c.Close() // nothing runs there
				return nil, err
			}
			return c, nil
		}
	}
}

// platform reads `uname -sm`.
func platform(machine string) (string, error) {
	switch machine = sanitize.Line(strings.TrimSpace(machine)); machine {
	case "Linux x86_64":
		return "linux/amd64", nil
	case "Linux aarch64":
		return "linux/arm64", nil
	}
	return "", fmt.Errorf("the machine says %q: a takeover begins from a Linux on amd64 or arm64", machine)
}

// Ask sends the image's muster and its kernel, and returns what the machine answers. Nothing is changed there.
func (c *Session) Ask(r Request, i Image, progress func(image.Progress)) (a Answer, err error) {
	var program bytes.Buffer
	packed, _ := gzip.NewWriterLevel(&program, gzip.BestSpeed) // the level is right
	if _, err := packed.Write(i.program); err != nil {
		return a, err
	}
	if err := packed.Close(); err != nil {
		return a, err
	}
	r.Image, r.Kernel, r.System, r.Slot, r.Memory = i.Identity.ID, int64(len(i.kernel)), i.size, i.slot, i.memory
	sent := counted{c.to, "copy the programs", 0, int64(program.Len()) + r.Kernel, progress}
	if _, err = fmt.Fprintf(c.to, "%d\n", program.Len()); err == nil {
		_, err = io.Copy(&sent, &program)
	}
	if err == nil {
		err = send(c.to, r)
	}
	if err == nil {
		_, err = io.Copy(&sent, bytes.NewReader(i.kernel))
	}
	if err == nil {
		err = c.receive(&a)
	}
	if err != nil {
		return a, fmt.Errorf("%w (%w); if the image was built before Muster took machines over, build it again", ErrCut, err)
	}
	return a, nil
}

// Start sends the system and has the machine leave its own for it. A node does so in its turn, and waits says what for.
func (c *Session) Start(i Image, turn bool, progress func(image.Progress)) (waits string, err error) {
	system, err := os.Open(i.system)
	if err != nil {
		return "", err
	}
	defer system.Close() // only read
	if _, err := io.Copy(&counted{c.to, "copy the system", 0, i.size, progress}, system); err != nil {
		return "", fmt.Errorf("%w (%w)", ErrCut, err)
	}
	progress(image.Progress{Step: "start the system"})
	if _, err = c.result(); err == nil {
		err = send(c.to, struct{}{})
	}
	if err != nil || !turn {
		return "", err
	}
	if waits, err = c.result(); errors.Is(err, io.EOF) {
		return "", nil // its turn came at once
	}
	return waits, err
}

func (c *Session) result() (waits string, err error) {
	var r result
	if err := c.receive(&r); err != nil {
		return "", fmt.Errorf("%w (%w)", ErrCut, err)
	}
	if r.Failed != "" {
		return "", fmt.Errorf("nothing was changed: %s", r.Failed)
	}
	return r.Waits, nil
}

// receive reads what the machine says.
func (c *Session) receive(message any) error {
	line, err := c.from.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		var rest []byte
		line = bytes.Clone(line)
		rest, err = c.from.ReadBytes('\n')
		line = append(line, rest...)
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(sanitize.JSON(line, sanitize.Text), message)
}

// gone is how long a machine may take to close a connection.
const gone = 20 * time.Second

// Close ends the session.
func (c *Session) Close() error {
	_ = c.to.Close() // it may be gone
	stop := time.AfterFunc(gone, func() { _ = c.ssh.Process.Kill() })
	defer stop.Stop()
	return c.ssh.Wait()
}

// counted tells how much was written.
type counted struct {
	to          io.Writer
	step        string
	done, total int64
	progress    func(image.Progress)
}

func (c *counted) Write(p []byte) (int, error) {
	n, err := c.to.Write(p)
	c.done += int64(n)
	c.progress(image.Progress{Step: c.step, Done: c.done, Total: c.total})
	return n, err
}

// quote makes one word of a text for a shell.
func quote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
