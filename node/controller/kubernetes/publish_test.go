package kubernetes

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/controllertest"
)

type settledPolicies bool

func (p settledPolicies) IsSettled() bool { return bool(p) }

type syncedDistro struct{ k3s.Distro }

func (syncedDistro) Sync() error { return nil }

func TestPublishCluster_WaitsForAdmissionPolicies(t *testing.T) {
	s := controllertest.NewSingleNodeSite(t)
	state := k3s.State{Serving: true, CAHash: strings.Repeat("ab", 32)}
	for _, settled := range []bool{false, true} {
		c := &Controller{Env: controllertest.Env(s.Ledger), Distro: syncedDistro{}, Policies: settledPolicies(settled)}
		require.NoError(t, c.publishCluster(t.Context(), s.Snapshot(), state))
		require.Equal(t, settled, s.Snapshot().State.CAHash() != "")
	}
}
