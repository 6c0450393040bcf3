package kubernetes

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestIsSoleSurvivor_RequiresTwoVotersAndNoLeader(t *testing.T) {
	a, b := site.EtcdFacts{ID: "a1", Host: "10.1.0.1"}, site.EtcdFacts{ID: "b1", Host: "10.1.0.2"}
	learner, third := site.EtcdFacts{ID: "c1", Host: "10.1.0.3", Learner: true},
		site.EtcdFacts{ID: "c1", Host: "10.1.0.3"}
	require.True(t, IsSoleSurvivor([]site.EtcdFacts{a, b}, "b1"))
	require.True(t, IsSoleSurvivor([]site.EtcdFacts{a, b, learner}, "b1"))
	require.False(t, IsSoleSurvivor([]site.EtcdFacts{a, b, third}, "b1"))
	require.False(t, IsSoleSurvivor([]site.EtcdFacts{a, third}, "b1"))
	require.False(t, IsSoleSurvivor([]site.EtcdFacts{a}, "b1"))
	require.False(t, IsSoleSurvivor(nil, "b1"))
	a.Reachable = true
	require.False(t, IsSoleSurvivor([]site.EtcdFacts{a, b}, "b1"), "it has a leader")
}

func TestEtcdRecord_AppliesOnlyToSameData(t *testing.T) {
	path := t.TempDir() + "/" + EtcdFile

	of := DataMarker{Epoch: 1, Server: true}
	require.Empty(t, readEtcdRecord(path, of).Members)
	members := []site.EtcdFacts{{ID: "a1", Host: "10.1.0.1"}, {ID: "b1", Host: "10.1.0.2", Learner: true}}
	require.NoError(t, writeEtcdRecord(path, etcdRecord{Marker: of, Members: members}))
	require.Equal(t, members, readEtcdRecord(path, of).Members)
	later := of
	later.RoleGeneration = 1
	require.Empty(t, readEtcdRecord(path, later).Members, "of data that was wiped")
	require.NoError(t, os.WriteFile(path, []byte("{"), 0o600))
	require.Empty(t, readEtcdRecord(path, of).Members)
	require.NoError(t, writeEtcdRecord(path, etcdRecord{Marker: of, Members: members}))
	require.Equal(t, members, readEtcdRecord(path, of).Members)
}

// A recovery from a master that was offline for months must report how old its data is.
func TestEtcdRecord_TracksLastInSyncTime(t *testing.T) {
	dir, of := t.TempDir(), DataMarker{Epoch: 1, Server: true}
	require.NoError(t, WriteDataMarker(filepath.Join(dir, DataMarkerFile), of))
	require.Zero(t, EtcdLastInSync(dir))
	path, members := filepath.Join(dir, EtcdFile), []site.EtcdFacts{{ID: "a1", Host: "10.1.0.1"}}
	then := time.Unix(1e9, 0)
	for _, at := range []time.Time{then, then.Add(inSyncResolution / 2), {}} { // neither a change below the resolution nor a zero time is recorded
		require.NoError(t, writeEtcdRecord(path, etcdRecord{Marker: of, Members: members, LastInSync: at}))
		require.True(t, then.Equal(EtcdLastInSync(dir)))
	}
	later := then.Add(inSyncResolution)
	require.NoError(t, writeEtcdRecord(path, etcdRecord{Marker: of, Members: members, LastInSync: later}))
	require.True(t, later.Equal(EtcdLastInSync(dir)))
	require.NoError(t, writeEtcdRecord(path, etcdRecord{Marker: of}))
	require.True(t, later.Equal(EtcdLastInSync(dir)))

	s := &site.Snapshot{Self: "a", State: roles.State{Addresses: map[roles.NodeID]netip.Addr{"a": netip.MustParseAddr("10.1.0.1")}}, OnMesh: true}
	own := []site.EtcdFacts{{ID: "a1", Host: "10.1.0.1", Reachable: true}}
	require.True(t, isInSync(s, own))
	own[0].Learner = true
	require.False(t, isInSync(s, own))
	require.False(t, isInSync(s, members), "it knows no leader")
}

func TestEtcdFacts_AreSortedAndBounded(t *testing.T) {
	var members []admin.EtcdMember
	for i := range 40 {
		members = append(members, admin.EtcdMember{ID: uint64(100 - i), Host: "10.1.0.1"})
	}
	facts := etcdFacts(members)
	require.Len(t, facts, site.MaxEtcdFacts)
	require.IsIncreasing(t, []string{facts[0].ID, facts[1].ID, facts[2].ID})
	bounded := site.Facts{Kubernetes: site.KubernetesFacts{Etcd: append(facts, facts...)}}.Bounded()
	require.Len(t, bounded.Kubernetes.Etcd, site.MaxEtcdFacts)
}

// fullEtcd is a single-member etcd that always stays full.
type fullEtcd struct{ defrags int }

func (e *fullEtcd) Members(context.Context) ([]admin.EtcdMember, error) {
	return []admin.EtcdMember{{ID: 1, Host: "10.1.0.1", Reachable: true, NoSpace: true}}, nil
}

func (e *fullEtcd) CompactAndDefragment(_ context.Context, again bool) error {
	if e.defrags++; again != (e.defrags > 1) {
		return errors.New("whether it was done a moment ago")
	}
	return nil
}

func TestEtcdMonitor_DefragmentsFullEtcdAtIntervals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, full, agent := t.TempDir(), &fullEtcd{}, &controllertest.Agent{}
		require.NoError(t, WriteDataMarker(filepath.Join(dir, DataMarkerFile), DataMarker{Epoch: 1, Server: true}))
		distro := &fakeK3s{state: k3s.State{Running: true}}
		e := &EtcdMonitor{Env: agent.Env(nil), StateDir: dir, Cluster: full, K3s: distro}
		now := &site.Snapshot{Self: "a", State: roles.State{
			Policy: roles.Policy{Kubernetes: true, HA: true}, Roles: map[roles.NodeID]roles.Role{"a": roles.Master},
		}}
		for range 12 {
			_, err := e.Reconcile(t.Context(), now)
			require.NoError(t, err)
			time.Sleep(defragInterval / 10)
		}
		require.True(t, e.Members()[0].Full)
		require.Equal(t, 2, full.defrags)
		require.Len(t, agent.Events(), 1, "people know")
		distro.state.Running = false
		_, err := e.Reconcile(t.Context(), now)
		require.NoError(t, err)
		require.True(t, e.Members()[0].Full, "it may be why K3s has ended")
	})
}
