package libvirt

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/process"
)

func TestWhileRunning_EndsWaitOnlyIfMachineStops(t *testing.T) {
	for name, c := range map[string]struct {
		stopped                 string
		virshErr, waitErr, want error
	}{
		"the wait succeeds":      {},
		"the wait fails":         {waitErr: errInterrupted, want: errInterrupted},
		"libvirtd restarts":      {virshErr: errInterrupted},
		"a machine stops":        {stopped: "lab-2", want: ErrStopped},
		"an unrelated one stops": {stopped: "lab-7"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newFakeHypervisor()
				site := h.site("v1")
				require.NoError(t, site.Up(t.Context(), 2))
				start := time.Now()
				site.Virsh = func(ctx context.Context, stdin string, args ...string) (string, error) {
					if time.Since(start) > time.Minute {
						if c.virshErr != nil {
							return "", c.virshErr
						}
						delete(h.objects, "active domain "+c.stopped)
					}
					return h.virsh(ctx, stdin, args...)
				}
				err := site.WhileRunning(t.Context(), 2, func(ctx context.Context) error {
					if err := process.Sleep(ctx, time.Hour); err != nil {
						return err
					}
					return c.waitErr
				})
				require.ErrorIs(t, err, c.want)
				require.Equal(t, c.stopped == "lab-2", time.Since(start) < time.Hour, "whether the wait was cancelled")
			})
		})
	}
}
