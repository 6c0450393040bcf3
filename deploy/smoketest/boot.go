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

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
)

// failureGracePeriod is how long a machine that has failed may go on: what it says next often says why.
const failureGracePeriod = 3 * time.Second

// errKVM says that KVM made a machine, and does not run it.
var errKVM = errors.New("KVM does not run the machine")

// spaceCheckInterval is between two looks whether there is still room for what the machine writes.
const spaceCheckInterval = 2 * time.Second

// waitForDiskFull returns why the machine stands still once the file system of its disk is full: QEMU stops it then,
// and says nothing. It returns nil when ctx ends.
func waitForDiskFull(ctx context.Context, disk *os.File) error {
	for process.Sleep(ctx, spaceCheckInterval) == nil {
		var st unix.Statfs_t
		if err := unix.Fstatfs(int(disk.Fd()), &st); err == nil && int64(st.Bavail)*st.Bsize < 1<<20 {
			return fmt.Errorf("%w in the folder for temporary files, so the machine stands still (the variable TMPDIR names "+
				"another one)", unix.ENOSPC)
		}
	}
	return nil
}

// kvmErrorRE is what QEMU says when KVM cannot go on. It then lets the machine stand still.
var kvmErrorRE = regexp.MustCompile(`(?m)^(KVM: |KVM internal error|error: kvm run failed).*`)

// stderrWatcher are what QEMU says of itself.
type stderrWatcher struct {
	text       bytes.Buffer
	onKVMError func(reason string)
}

func (c *stderrWatcher) Write(p []byte) (int, error) {
	n, err := c.text.Write(p)
	if reason := kvmErrorRE.Find(c.text.Bytes()); reason != nil {
		c.onKVMError(sanitize.Line(string(reason)))
	}
	return n, err
}

// boot switches the machine on and reads its console, until it is good, has failed or had its time.
func (m machine) boot(ctx context.Context, disk *os.File, o Options) (Report, time.Duration, error) {
	// Linux ends QEMU with the thread that started it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	runCtx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	runCtx, cancel := context.WithTimeoutCause(runCtx, o.Timeout, ErrTimeout)
	defer cancel()
	cmd := exec.CommandContext(runCtx, m.arch.QEMUBinary(), m.args()...)
	cmd.Env = append(os.Environ(), HugePagesEnv)
	cmd.ExtraFiles = []*os.File{disk}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Pdeathsig: syscall.SIGKILL,
		Setpgid:   true, // ctrl-C is for this process, which then ends QEMU
	}
	failKVM := func(reason string) { stop(fmt.Errorf("%w: %s", errKVM, reason)) }
	stderr := stderrWatcher{onKVMError: failKVM}
	cmd.Stderr = &stderr
	line, err := cmd.StdoutPipe()
	if err != nil {
		return Report{}, 0, fmt.Errorf("start QEMU: %w", err)
	}
	start := time.Now()
	if err := cmd.Start(); err != nil {
		return Report{}, 0, fmt.Errorf("start QEMU: %w", err)
	}

	c := console{standalone: o.Standalone, onLine: o.OnConsoleLine, stage: stageFirmware}
	o.OnStage(stageFirmware)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop(nil)
	wg.Go(func() {
		if err := waitForDiskFull(runCtx, disk); err != nil {
			stop(err)
		}
	})
	silence := time.AfterFunc(m.kernelTimeout, func() {
		if m.kvm {
			failKVM("the kernel says nothing")
		}
	})
	defer silence.Stop()
	text, stage := bufio.NewReader(line), stageFirmware
	for {
		line, _, err := text.ReadLine() // what is longer than the buffer comes in pieces
		if err != nil {
			break // QEMU has ended, and says below how
		}
		wasDone := c.isDone()
		c.read(string(line))
		if c.stage != stage {
			stage = c.stage
			o.OnStage(stage)
		}
		if c.kernelStarted {
			silence.Stop()
		}
		switch {
		case c.isGood():
			stop(nil)
		case c.isDone() && !wasDone:
			time.AfterFunc(failureGracePeriod, func() { stop(nil) })
		}
	}
	waitErr := cmd.Wait()
	elapsed := time.Since(start)
	switch cause := context.Cause(runCtx); {
	case ctx.Err() != nil:
		return c.Report, elapsed, ctx.Err()
	case c.isGood():
		return c.Report, elapsed, nil
	case c.isDone():
		return c.Report, elapsed, &FailedError{c.failure, elapsed}
	case errors.Is(cause, errKVM), errors.Is(cause, unix.ENOSPC):
		return c.Report, elapsed, cause
	case errors.Is(cause, ErrTimeout):
		return c.Report, elapsed, fmt.Errorf("%w: after %s %s", cause, elapsed.Round(time.Second), c.describeProgress())
	case waitErr != nil: // a machine that restarts ends it without an error
		return c.Report, elapsed, fmt.Errorf("QEMU: %w: %s", waitErr, sanitize.Line(stderr.text.String()))
	}
	return c.Report, elapsed, &FailedError{"the machine restarted or went off by itself; " + c.describeProgress(), elapsed}
}
