package coordinator

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
)

type addonChecks int

func (n *addonChecks) ReplicateCoreDNS(context.Context, bool) error {
	*n++
	return nil
}

func TestAddonReplicas_ChecksOftenOnlyAfterChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, checks := controllertest.NewSingleNodeSite(t), new(addonChecks)
		a := &AddonReplicas{K3s: &controllertest.K3s{Serving: true}, Cluster: checks}
		checksDuring := func(d time.Duration) int {
			*checks = 0
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(a.Info().Period) {
				_, err := a.Reconcile(t.Context(), s.Snapshot())
				require.NoError(t, err)
			}
			return int(*checks)
		}
		checksDuring(time.Hour)
		require.Equal(t, 6, checksDuring(time.Hour))
		s.Publish(func(f *site.Facts) { f.Kubernetes.NodeReady = false })
		require.Equal(t, 4, checksDuring(time.Minute))
	})
}
