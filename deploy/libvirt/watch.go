package libvirt

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/internal/process"
)

const watchInterval = 5 * time.Second

// ErrStopped means that a machine has crashed, or was powered off.
var ErrStopped = errors.New("has stopped")

// WhileRunning calls wait, and returns its error. If one of the first nodes machines stops meanwhile, it cancels wait's
// context, and returns an error that wraps [ErrStopped] instead.
func (s Site) WhileRunning(ctx context.Context, nodes int, wait func(context.Context) error) error {
	group, ctx := errgroup.WithContext(ctx)
	watchCtx, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	group.Go(func() error {
		if err := s.watch(watchCtx, nodes); watchCtx.Err() == nil {
			return err
		}
		return nil
	})
	group.Go(func() error {
		defer stopWatching()
		return wait(ctx)
	})
	return group.Wait()
}

// watch returns once a machine has stopped, virsh has failed or ctx has ended.
func (s Site) watch(ctx context.Context, nodes int) error {
	for {
		running, err := s.virsh().run(ctx, "", "list", "--uuid")
		if err != nil {
			return err
		}
		for _, m := range Machines(nodes) {
			if !strings.Contains(running, m.UUID) {
				return fmt.Errorf("%s %w; see %s%s.log. Repeat the command to start it again", m.Name, ErrStopped, logDir, m.Name)
			}
		}
		if err := process.Sleep(ctx, watchInterval); err != nil {
			return err
		}
	}
}
