package coordinator

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

var dbClaim = admin.Claim{Namespace: "shop", Name: "db", UID: "1"}

// fakeVolumes needs two calls to delete its volumes.
type fakeVolumes struct {
	volumes   []admin.LocalVolume
	err       error
	deletions int
}

func (f *fakeVolumes) LocalVolumes(context.Context) ([]admin.LocalVolume, error) {
	return f.volumes, f.err
}

func (f *fakeVolumes) UnmarkOwnVolumes(context.Context, string) error { return nil }

func (f *fakeVolumes) DeleteVolumes(context.Context, []admin.Claim) (bool, error) {
	f.deletions++
	return f.deletions > 1, nil
}

// remove removes a node from the site, which frees its name.
func (s *lanSite) remove(name string) {
	id := s.ID(name)
	s.Put(roles.RemovedKey(id), roles.Removed{Name: name})
	_, err := s.Propose(s.t.Context(), decisions.Txn{}.Delete(roles.NameKey(id)).Delete(roles.RoleKey(id)))
	require.NoError(s.t, err)
}

func TestVolumeMonitor_ReportsVolumesUntilTheyAreDeleted(t *testing.T) {
	s := newLANSite(t)
	id := s.Join("w", roles.Worker)
	s.Publish("w", site.Facts{Kubernetes: site.KubernetesFacts{HasVolumes: true}})
	cluster := &fakeVolumes{err: errors.New("no quorum")}
	m := &VolumeMonitor{Cluster: cluster}
	check := func(want condition.Condition) {
		t.Helper()
		result, err := m.Reconcile(t.Context(), s.SnapshotOf("m1"))
		require.NoError(t, err)
		require.Equal(t, want.About(string(id)).List(), result.Conditions)
	}
	check(condition.VolumesUnknown.New("error", "no quorum"))

	*cluster = fakeVolumes{volumes: []admin.LocalVolume{{Claim: dbClaim, Node: "w"}, {Claim: dbClaim, Node: "m1"}}}
	m.checks = recheck{}
	check(condition.VolumesUnavailable.New("claims", "shop/db", "count", 1, "node", id))

	cluster.err = errors.New("no quorum")
	s.remove("w")
	check(condition.VolumesLost.New("claims", "shop/db", "count", 1, "id", id))

	s.Put(roles.VolumesKey(id), roles.LostVolumes{})
	check(condition.VolumesDeleting.New())

	*cluster = fakeVolumes{}
	_, err := s.Propose(t.Context(), decisions.Txn{}.Delete(roles.VolumesKey(id)))
	require.NoError(t, err)
	check(condition.Condition{})
}

func TestClaimsByNode_SeparatesNodesWithSameName(t *testing.T) {
	s := newLANSite(t)
	lost, spare := s.Join("w", roles.Worker), s.Join("spare", roles.Worker)
	s.remove("w")
	s.Put(roles.NameKey(spare), roles.Name{Name: "w"})
	newer := admin.Claim{Namespace: "shop", Name: "newer", UID: "2"}
	claims, err := ClaimsByNode(t.Context(), s.SnapshotOf("m1"), &fakeVolumes{volumes: []admin.LocalVolume{
		{Claim: dbClaim, Node: "w", LostWith: string(lost)}, {Claim: newer, Node: "w"},
	}})
	require.NoError(t, err)
	require.Equal(t, map[roles.NodeID][]roles.Claim{lost: {roles.Claim(dbClaim)}, spare: {roles.Claim(newer)}}, claims)
}

func TestVolumeCleaner_DeletesOnlyConfirmedVolumesOfFormerNodes(t *testing.T) {
	confirm := func(s *lanSite) {
		s.Put(roles.VolumesKey(s.ID("m2")), roles.LostVolumes{})
	}
	for name, c := range map[string]struct {
		prepare     func(*lanSite)
		deletions   int
		keepsRecord bool
	}{
		"unconfirmed": {prepare: func(s *lanSite) { s.remove("m2") }},
		"removed":     {prepare: func(s *lanSite) { confirm(s); s.remove("m2") }, deletions: 2},
		"cancelled":   {prepare: confirm},
		"requested": {keepsRecord: true, prepare: func(s *lanSite) {
			confirm(s)
			s.Put(roles.RequestKey(s.ID("m2")), roles.RequestRecord{Action: roles.RequestRemove})
		}},
		"being removed": {keepsRecord: true, prepare: func(s *lanSite) {
			confirm(s)
			s.Put(roles.KeyReplacement, roles.Replacement{Old: s.ID("m2"), Step: roles.StepRemoved, RemoveNode: true})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s, cluster := newLANSite(t), &fakeVolumes{}
			c.prepare(s)
			for range 3 { // each time on a new coordinator
				k3s := &controllertest.K3s{Serving: true}
				cleaner := &VolumeCleaner{Env: controllertest.Env(s), K3s: k3s, Cluster: cluster}
				_, err := cleaner.Reconcile(t.Context(), s.SnapshotOf("m1"))
				require.NoError(t, err)
			}
			require.Equal(t, c.deletions, cluster.deletions)
			require.Equal(t, c.keepsRecord, len(s.View().List(roles.PrefixVolumes)) > 0)
		})
	}
}
