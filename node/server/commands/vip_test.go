package commands

import (
	"context"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/settings"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// apiAt is a Kubernetes API that answers at one address.
type apiAt string

func (a apiAt) ProbeAPI(_ context.Context, hostPort string) error {
	if hostPort != string(a)+":6443" {
		return syscall.ECONNREFUSED
	}
	return nil
}

func TestConfiguration_IsDoneOnceAPIAnswersAtNewVIP(t *testing.T) {
	const first, wrong, second = "192.0.2.10", "192.0.2.11", "192.0.2.12"
	holds := func(f *site.Facts) { f.VIP.Assigned = true }
	inOpenShop(t, func(s *shop) {
		change := func(now bool, address string) {
			s.apply(now, till("v1", "old")+"kubevip.eip: "+address+"\n")
			s.run()
		}
		verify := func(facts func(*site.Facts), answers apiAt, want api.ConfigurationState) {
			s.t.Helper()
			before, _ := s.Snapshot().Facts(s.Self)
			s.Publish(facts)
			c := settings.Controller{Env: controllertest.Env(s.SingleNodeSite.Ledger), Cluster: answers}
			_, err := c.Reconcile(s.t.Context(), s.Snapshot())
			require.NoError(s.t, err)
			s.Publish(func(f *site.Facts) { *f = before })
			s.requireState(want)
		}
		change(true, first)
		require.Contains(s.t, s.requireState(api.ConfigurationProgressing).Conditions.Paragraph(), first)
		verify(func(*site.Facts) {}, first, api.ConfigurationProgressing)
		verify(func(f *site.Facts) {
			holds(f)
			f.RestartRequest.Subject = rollout.K3sRestart()
		}, first, api.ConfigurationProgressing)
		verify(holds, "", api.ConfigurationProgressing)
		verify(holds, first, api.ConfigurationDone)
		verify(holds, "", api.ConfigurationDone) // a later outage

		change(false, wrong)
		verify(holds, first, api.ConfigurationDeferred)
		s.awaitWindow()
		s.run()
		verify(holds, first, api.ConfigurationProgressing)
		change(true, second)
		verify(holds, second, api.ConfigurationDone)

		change(true, wrong)
		withoutKubernetes := *s.Snapshot()
		withoutKubernetes.State.Policy.Kubernetes = false
		require.False(s.t, settings.AwaitsVIP(&withoutKubernetes))
		s.apply(true, till("v1", "old"))
		s.run()
		s.requireState(api.ConfigurationDone)
	})
}
