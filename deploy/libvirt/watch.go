package libvirt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/process"
)

const watchInterval = 5 * time.Second

// ErrStopped means that a machine has crashed, or was powered off.
var ErrStopped = errors.New("has stopped")

// WhileRunning calls wait, and returns its error. If one of the first nodes machines stops meanwhile, it cancels wait's
// context, and returns an error that wraps [ErrStopped] instead.
func (s Site) WhileRunning(ctx context.Context, nodes int, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)
	watcher.Go(func() { cancel(s.watch(ctx, nodes)) })
	err := wait(ctx)
	if cause := context.Cause(ctx); errors.Is(cause, ErrStopped) {
		return cause
	}
	return err
}

// watch returns once a machine has stopped or ctx has ended. It ignores a failure of virsh, because the machines keep
// running while libvirtd restarts.
func (s Site) watch(ctx context.Context, nodes int) error {
	for {
		running, err := s.virsh().run(ctx, "", "list", "--uuid")
		for _, m := range s.Machines(nodes) {
			if err == nil && !strings.Contains(running, m.UUID) {
				return fmt.Errorf("%s %w; see %s%s.log. Repeat the command to start it again", m.Name, ErrStopped, logDir, m.Name)
			}
		}
		if err := process.Sleep(ctx, watchInterval); err != nil {
			return err
		}
	}
}

// SaveConsoles copies the console log of each machine that exists into dir.
func (s Site) SaveConsoles(ctx context.Context, dir string) error {
	inv, err := s.virsh().inventory(ctx)
	for _, m := range s.Machines(MaxMachines) {
		if !inv.has(m.resource) {
			continue
		}
		text, copyErr := os.ReadFile(m.ConsoleLog())
		if copyErr == nil {
			copyErr = os.WriteFile(filepath.Join(dir, filepath.Base(m.ConsoleLog())), text, 0o600)
		}
		err = errors.Join(err, copyErr)
	}
	return err
}
