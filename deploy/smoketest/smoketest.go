// Package smoketest boots an image in a virtual machine, until the agent on it says that the image is good or it is
// clear that it will not. It is what somebody who builds images tries before he pushes one.
//
// The machine has what a real one has: the disk that package deploy makes, the boot loader, muster-init, the agent.
// All that is known of it is what it prints on its serial line, where systemd's journal is shown, too. It has a network
// card and reaches nobody: neither a site whose token its configuration may hold, nor anybody whom a stranger's image would
// like to talk to.
//
// Nothing is left when Run returns. A process that is killed takes QEMU, mounts and loop devices with it.
package smoketest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/upgrade/image"
)

// Options say what is tried.
type Options struct {
	// DiskOptions say which image, with which configuration. Out and Size are chosen here.
	deploy.DiskOptions
	// Standalone: the configuration makes the machine a site by itself. Then it also has to be healthy in its role.
	Standalone bool
	// Timeout is how long the machine may run.
	Timeout time.Duration
	// Warn is told what makes the trial slower than it could be, and OnStage how far the machine is.
	Warn, OnStage func(string)
	// OnConsoleLine is told each line that the machine prints. Nil: nobody is.
	OnConsoleLine func(string)
}

// Result is what was proved.
type Result struct {
	Identity image.Identity
	Firmware deploy.Firmware // BIOS or UEFI
	Elapsed  time.Duration   // since the machine was switched on
	Report
}

// ErrTimeout says that the machine had its time, and that neither good nor bad came of it.
var ErrTimeout = errors.New("not good in time")

// FailedError is an image that does not get good.
type FailedError struct {
	Reason  string
	Elapsed time.Duration
}

func (e *FailedError) Error() string {
	return fmt.Sprintf("not good, after %s: %s", e.Elapsed.Round(time.Second), e.Reason)
}

const emulationWarning = "the machine is emulated, which takes minutes, and may be too slow for K3s"

// minPersistentSize has room for the images of K3s's own pods. The file takes only what is written to it.
const minPersistentSize = 6 << 30

// Run makes a disk of the image in the folder for temporary files, and boots it. The report is as far as it got, also
// beside an error: FailedError, ErrTimeout, ErrNoQEMU or ErrNoUEFI, or one of package deploy.
func Run(ctx context.Context, o Options) (r Result, err error) {
	if o.Firmware, err = o.Firmware.ForPlatform(o.Options.Platform); err != nil {
		return r, err
	}
	m, err := newMachine(archOf(o.Options.Platform), o.Firmware)
	if err != nil {
		return r, err
	}
	dir, err := os.MkdirTemp(image.TempDir(), "muster-try-")
	if err != nil {
		return r, fmt.Errorf("make a place for the disk: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	o.Out = filepath.Join(dir, "disk.raw")
	o.Sizes.Persistent = max(o.Sizes.Persistent, minPersistentSize)
	o.ExtraCmdline = deploy.JoinCmdline(o.ExtraCmdline, m.cmdline())
	built, err := deploy.Disk(ctx, o.DiskOptions)
	if errors.Is(err, unix.ENOSPC) {
		err = fmt.Errorf("%w (with the variable TMPDIR)", err)
	}
	if err != nil {
		return r, err
	}
	disk, err := os.OpenFile(o.Out, os.O_RDWR, 0)
	if err != nil {
		return r, err
	}
	defer disk.Close() // nobody reads it again
	// From here on the disk has no name: it is gone with this process and QEMU, however they end.
	if err := os.RemoveAll(dir); err != nil {
		return r, err
	}
	r.Identity, r.Firmware = built.Identity, m.firmware()
	if !m.kvm {
		o.Warn(fmt.Sprintf("%v: %s", m.kvmErr, emulationWarning))
	}
	r.Report, r.Elapsed, err = m.boot(ctx, disk, o)
	if errors.Is(err, errKVM) {
		o.Warn(fmt.Sprintf("%v. It begins anew: %s", err, emulationWarning))
		m.kvm = false
		r.Report, r.Elapsed, err = m.boot(ctx, disk, o)
	}
	return r, err
}
