package coordinator

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// slotArgs holds k3s-agent.args by configuration slot.
type slotArgs map[string]string

func (a slotArgs) Configuration(_ decisions.View, slot string, _ bool) (trial.Document, error) {
	return trial.Document{Text: []byte("#cloud-config\nk3s-agent.args: [" + a[slot] + "]")}, nil
}

func TestTaintSync_RequiresTaintsOfBothRevisions(t *testing.T) {
	sync := &TaintSync{WorkerTaints: flags.ParseTaints("own:NoSchedule"), Secrets: slotArgs{
		"a": "--node-taint=old:NoSchedule, --node-taint=both:NoSchedule", "b": "--node-taint=both:NoSchedule",
	}}
	for _, c := range []struct{ target, lastGood, known, required string }{
		{"", "", "own:NoSchedule", "own:NoSchedule"},
		{"b", "", "both:NoSchedule,old:NoSchedule", "both:NoSchedule"},
		{"b", "a", "both:NoSchedule,old:NoSchedule", "both:NoSchedule"},
		{"a", "b", "both:NoSchedule,old:NoSchedule", "both:NoSchedule"},
		{"b", "b", "both:NoSchedule", "both:NoSchedule"},
	} {
		got, err := sync.siteTaints(&site.Snapshot{Configuration: roles.Configuration{Target: c.target, LastGood: c.lastGood}})
		require.NoError(t, err)
		require.Equal(t, flags.ParseTaints(c.known), flags.ParseTaints(flags.FormatTaints(got.Known)), c)
		require.Equal(t, c.required, flags.FormatTaints(got.Required), c)
	}
}

// taintedCluster grants every request, unless it has an error.
type taintedCluster struct {
	last admin.TaintRequest
	err  error
}

func (c *taintedCluster) SyncTaints(_ context.Context, _ string, r admin.TaintRequest) ([]flags.Taint, error) {
	c.last = r
	return r.Taints, c.err
}

func TestTaintSync_KeepsOwnershipInLedger(t *testing.T) {
	s, cluster := controllertest.NewLANSite(t), &taintedCluster{}
	id := s.Join("w", roles.Worker)
	// Each request goes to a new coordinator. The snapshot is the worker's, because only there is it alive.
	request := func(taints string) (owned string, err error) {
		s.Publish("w", site.Facts{
			Hostname: "w", Kubernetes: site.KubernetesFacts{TaintRequest: &site.TaintRequest{Taints: taints}},
		})
		sync := &TaintSync{Env: controllertest.Env(s), Cluster: cluster}
		_, err = sync.Reconcile(t.Context(), s.SnapshotOf("w"))
		record, exists, _ := roles.Read[roles.Taints](s.View(), roles.TaintsKey(id))
		require.Equal(t, record.Value.Owned != "", exists)
		return record.Value.Owned, err
	}
	owned, err := request("a:NoSchedule")
	require.NoError(t, err)
	require.Equal(t, "a:NoSchedule", owned)

	cluster.err = errors.New("the Node has changed")
	owned, err = request("quarantine:NoSchedule")
	require.Error(t, err)
	require.Equal(t, "a:NoSchedule", owned)
	require.Equal(t, flags.ParseTaints(owned), cluster.last.Owned)

	cluster.err = nil
	s.Put(roles.RoleKey(id), roles.RoleRecord{Role: roles.MasterHA})
	owned, err = request("a:NoSchedule")
	require.NoError(t, err)
	require.Empty(t, owned, "only workers have a record")
}
