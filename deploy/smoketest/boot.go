package smoketest

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
)

// lastWords is how long a machine that has failed may go on: what it says next often says why.
const lastWords = 3 * time.Second

// errKVM says that KVM made a machine, and does not run it.
var errKVM = errors.New("KVM does not run the machine")

// roomEvery is between two looks whether there is still room for what the machine writes.
const roomEvery = 2 * time.Second

// awaitFull returns why the machine stands still once the file system of its disk is full: QEMU stops it then, and says
// nothing. It returns nil when ctx ends.
func awaitFull(ctx context.Context, disk *os.File) error {
	for tick := time.NewTicker(roomEvery); ; {
		select {
		case <-ctx.Done():
			tick.Stop()
			return nil
		case <-tick.C:
		}
		var is unix.Statfs_t
		if err := unix.Fstatfs(int(disk.Fd()), &is); err == nil && int64(is.Bavail)*is.Bsize < 1<<20 {
			return fmt.Errorf("%w in the folder for temporary files, so the machine stands still (the variable TMPDIR names "+
				"another one)", unix.ENOSPC)
		}
	}
}

// stuck is what QEMU says when KVM cannot go on. It then lets the machine stand still.
var stuck = regexp.MustCompile(`(?m)^(KVM: |KVM internal error|error: kvm run failed).*`)

// complaints are what QEMU says of itself.
type complaints struct {
	text  bytes.Buffer
	stuck func(why string)
}

func (c *complaints) Write(p []byte) (int, error) {
	n, err := c.text.Write(p)
	if why := stuck.Find(c.text.Bytes()); why != nil {
		c.stuck(sanitize.Line(string(why)))
	}
	return n, err
}

// boot switches the machine on and reads its console, until it is good, has failed or had its time.
func (m machine) boot(ctx context.Context, disk *os.File, o Options) (Report, time.Duration, error) {
	// Linux ends QEMU with the thread that started it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	on, off := context.WithCancelCause(ctx)
	defer off(nil)
	on, cancel := context.WithTimeoutCause(on, o.Timeout, ErrTimeout)
	defer cancel()
	cmd := exec.CommandContext(on, m.processor.Program(), m.arguments()...)
	cmd.Env = append(os.Environ(), HugePages)
	cmd.ExtraFiles = []*os.File{disk}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Pdeathsig: syscall.SIGKILL,
		Setpgid:   true, // ctrl-C is for this process, which then ends QEMU
	}
	fails := func(why string) { off(fmt.Errorf("%w: %s", errKVM, why)) }
	said := complaints{stuck: fails}
	cmd.Stderr = &said
	line, err := cmd.StdoutPipe()
	if err != nil {
		return Report{}, 0, fmt.Errorf("start QEMU: %w", err)
	}
	begun := time.Now()
	if err := cmd.Start(); err != nil {
		return Report{}, 0, fmt.Errorf("start QEMU: %w", err)
	}

	c := console{alone: o.Alone, told: o.Console, at: atFirmware}
	o.At(atFirmware)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer off(nil)
	watching.Go(func() {
		if err := awaitFull(on, disk); err != nil {
			off(err)
		}
	})
	silence := time.AfterFunc(m.kernelTime, func() {
		if m.kvm {
			fails("the kernel says nothing")
		}
	})
	defer silence.Stop()
	text, at := bufio.NewReader(line), atFirmware
	for {
		line, _, err := text.ReadLine() // what is longer than the buffer comes in pieces
		if err != nil {
			break // QEMU has ended, and says below how
		}
		over := c.over()
		c.read(string(line))
		if c.at != at {
			at = c.at
			o.At(at)
		}
		if c.kernel {
			silence.Stop()
		}
		switch {
		case c.good():
			off(nil)
		case c.over() && !over:
			time.AfterFunc(lastWords, func() { off(nil) })
		}
	}
	ended := cmd.Wait()
	after := time.Since(begun)
	switch cause := context.Cause(on); {
	case ctx.Err() != nil:
		return c.Report, after, ctx.Err()
	case c.good():
		return c.Report, after, nil
	case c.over():
		return c.Report, after, &FailedError{c.failed, after}
	case errors.Is(cause, errKVM), errors.Is(cause, unix.ENOSPC):
		return c.Report, after, cause
	case errors.Is(cause, ErrTimeout):
		return c.Report, after, fmt.Errorf("%w: after %s %s", cause, after.Round(time.Second), c.standing())
	case ended != nil: // a machine that restarts ends it without an error
		return c.Report, after, fmt.Errorf("QEMU: %w: %s", ended, sanitize.Line(said.text.String()))
	}
	return c.Report, after, &FailedError{"the machine restarted or went off by itself; " + c.standing(), after}
}
