package soak

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/e2e/soak/judge"
	"github.com/muster-edge/muster/internal/process"
)

// packOS writes a version of the OS to an archive or a layout. The same version always has the same digest.
func (s *soak) packOS(ctx context.Context, version, out string) error {
	root := s.path("os-" + version)
	for _, old := range []string{root, s.path(out)} {
		if err := os.RemoveAll(old); err != nil {
			return err
		}
	}
	if err := process.Run(ctx, s.muster, "lab", "image", version, root); err != nil {
		return err
	}
	return process.Run(ctx, s.muster, "image", "pack", "--root", root, "--version", version, "--out", s.path(out))
}

// crashTillsOn makes a version of the OS a bad one: until stop is called, every till dies as it starts on a machine
// that runs that version. A lab image cannot do so by itself, because machines have the host's kernel and files, and Pod
// Security hides the rest from a pod.
func (s *soak) crashTillsOn(ctx context.Context, version string) (stop step, err error) {
	rows, err := s.Status(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var killer sync.WaitGroup
	killer.Go(func() {
		for process.Sleep(ctx, 100*time.Millisecond) == nil {
			for _, row := range rows {
				root := fmt.Sprintf("/proc/%d/root", row.PID) // a reboot keeps the PID

				identity, _ := os.ReadFile(root + "/usr/lib/muster/image/grub.cfg") // missing during a reboot
				if strings.Contains(string(identity), fmt.Sprintf("image_version=%q", version)) {
					killTills(root)
				}
			}
		}
	})
	return func(context.Context) error {
		cancel()
		killer.Wait()
		return nil
	}, nil
}

func killTills(root string) {
	dirs, _ := filepath.Glob(root + "/proc/[0-9]*") // the pattern is valid
	for _, dir := range dirs {
		line, _ := os.ReadFile(dir + "/cmdline") // empty if it has exited
		if p := (program{name: programName(string(line)), dirs: []string{dir}}); p.isTill() {
			_ = p.send(unix.SIGKILL) // the next round tries again
		}
	}
}

// waitForOSRollback waits until every machine is back on the good OS, and the shop sells. Nobody helps the site.
func (s *soak) waitForOSRollback(ctx context.Context) error {
	err := poll(ctx, judge.RecoveryDeadline, func(ctx context.Context) error { return s.checkOS(ctx, s.goodPair.os) })
	if err != nil {
		return err
	}
	s.logf("  every machine is back on OS %s", s.goodPair.os)
	return s.waitForSale(ctx)
}
