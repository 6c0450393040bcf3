package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// etcdPollInterval is the minimum time between two polls of etcd.
const etcdPollInterval = 4 * time.Second

const (
	// defragInterval is the time between two attempts to free space in a full etcd. Each blocks etcd for seconds.
	defragInterval = 2 * time.Minute
	// defragEventInterval rate-limits the event, because etcd may fill up repeatedly.
	defragEventInterval = 6 * time.Hour
)

// EtcdMonitor polls the members of this master's etcd, and compacts and defragments it when it is full.
type EtcdMonitor struct {
	controller.Env

	StateDir string
	K3s      K3s
	Cluster  interface {
		Members(ctx context.Context) ([]admin.EtcdMember, error)
		CompactAndDefragment(ctx context.Context, again bool) error
	}

	lastPoll, lastDefrag, lastEvent time.Time
	members                         atomic.Value // []site.EtcdFacts
}

// Members returns the last member list of this master's etcd.
func (e *EtcdMonitor) Members() []site.EtcdFacts {
	members, _ := e.members.Load().([]site.EtcdFacts)
	return members
}

// Reconcile implements [controller.Reconciler].
func (e *EtcdMonitor) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsMaster() || !s.State.Policy.UsesEtcd() {
		e.setMembers(nil)
		return controller.Result{}, nil
	}
	result := controller.Result{Next: checkInterval}
	if time.Since(e.lastPoll) < etcdPollInterval {
		return result, nil
	}
	e.lastPoll = time.Now()
	members, err := e.poll(ctx, s)
	if err != nil {
		return result, err
	}
	e.setMembers(members)
	full := slices.ContainsFunc(members, func(m site.EtcdFacts) bool { return m.Full && m.Reachable })
	if !full || time.Since(e.lastDefrag) < defragInterval {
		return result, nil
	}
	again := time.Since(e.lastDefrag) < 2*defragInterval
	if time.Since(e.lastEvent) >= defragEventInterval {
		e.lastEvent = time.Now()
		e.Event("etcd", "etcd is out of space; compacting and defragmenting", "")
	}
	err = e.Cluster.CompactAndDefragment(ctx, again)
	e.lastDefrag = time.Now() // a slow disk needs minutes
	return result, err
}

func (e *EtcdMonitor) setMembers(members []site.EtcdFacts) {
	if !slices.Equal(e.Members(), members) {
		e.members.Store(members)
		e.Changed()
	}
}

// poll returns the member list of this master's etcd, or else the last one from disk. After a restart without quorum,
// etcd does not even list its members, which is exactly when the site needs them.
func (e *EtcdMonitor) poll(ctx context.Context, s *site.Snapshot) ([]site.EtcdFacts, error) {
	// Etcd also responds while K3s is migrating from SQLite, but no node may join it yet.
	if s.State.IsMigratingToEtcd() {
		if migrating, err := k3s.UsesSQLite(); migrating || err != nil {
			return nil, err
		}
	}
	marker, err := ReadDataMarker(filepath.Join(e.StateDir, DataMarkerFile))
	if err != nil || marker.Epoch == 0 {
		return nil, err
	}
	if e.K3s.State().Running {
		listed, err := e.Cluster.Members(ctx)
		switch {
		case err == nil && len(listed) > 0:
			members := etcdFacts(listed)
			record := etcdRecord{Marker: marker, Members: markUnreachable(members)}
			if isInSync(s, members) {
				record.LastInSync = time.Now()
			}
			return members, writeEtcdRecord(filepath.Join(e.StateDir, EtcdFile), record)
		case errors.Is(err, admin.ErrNoEtcd):
			return nil, nil
		default:
			// K3s may be starting. The facts then show all members as unreachable.
			e.Log.Debug("cannot poll etcd", "error", err)
		}
	}
	return readEtcdRecord(filepath.Join(e.StateDir, EtcdFile), marker).Members, nil
}

// isInSync reports whether this master's etcd is up to date: it is a voter, it has a leader, and it does not lag
// behind the other members.
func isInSync(s *site.Snapshot, members []site.EtcdFacts) bool {
	own := s.EtcdHost(s.Self).String()
	return !s.IsLagging(s.Self) &&
		slices.ContainsFunc(members, func(e site.EtcdFacts) bool { return e.Host == own && e.Reachable && !e.Learner })
}

// EtcdFile, in the state directory, stores the last member list of this node's etcd.
const EtcdFile = "etcd.json"

type etcdRecord struct {
	Marker  DataMarker       `json:"marker"` // identifies etcd's data
	Members []site.EtcdFacts `json:"members"`
	// LastInSync is when this master's etcd was last up to date, with a precision of inSyncResolution.
	LastInSync time.Time `json:"last_in_sync,omitzero"`
}

const inSyncResolution = time.Minute

// EtcdLastInSync returns when the etcd data on this master's disk was last up to date, or the zero time if that is
// unknown. A recovery from that data loses all later changes.
func EtcdLastInSync(stateDir string) time.Time {
	marker, err := ReadDataMarker(filepath.Join(stateDir, DataMarkerFile))
	if err != nil {
		return time.Time{}
	}
	return readEtcdRecord(filepath.Join(stateDir, EtcdFile), marker).LastInSync
}

func writeEtcdRecord(path string, record etcdRecord) error {
	last := readEtcdRecord(path, record.Marker)
	if record.LastInSync.IsZero() || record.LastInSync.Sub(last.LastInSync).Abs() < inSyncResolution {
		record.LastInSync = last.LastInSync
	}
	if slices.Equal(last.Members, record.Members) && record.LastInSync.Equal(last.LastInSync) {
		return nil
	}
	if err := durable.WriteJSON(path, record); err != nil {
		return fmt.Errorf("save the etcd member list: %w", err)
	}
	return nil
}

// readEtcdRecord returns the record for the data that marker describes, or the zero value if there is no readable one.
func readEtcdRecord(path string, marker DataMarker) (record etcdRecord) {
	if durable.ReadJSON(path, &record) != nil || !record.Marker.SameData(marker) {
		return etcdRecord{}
	}
	record.Members = record.Members[:min(len(record.Members), site.MaxEtcdFacts)]
	return record
}

// markUnreachable returns a copy of members in which all are unreachable.
func markUnreachable(members []site.EtcdFacts) []site.EtcdFacts {
	all := slices.Clone(members)
	for i := range all {
		all[i].Reachable = false
	}
	return all
}

func etcdFacts(listed []admin.EtcdMember) []site.EtcdFacts {
	var all []site.EtcdFacts
	for _, member := range listed {
		all = append(all, site.EtcdFacts{
			ID: member.HexID(), Host: member.Host, Name: member.Name, Learner: member.Learner,
			Reachable: member.Reachable, Full: member.NoSpace,
		})
	}
	slices.SortFunc(all, func(a, b site.EtcdFacts) int { return cmp.Compare(a.ID, b.ID) })
	return all[:min(len(all), site.MaxEtcdFacts)]
}

// IsSoleSurvivor reports whether etcd has no leader, and has exactly two voters, one of which is lost.
func IsSoleSurvivor(members []site.EtcdFacts, lost string) bool {
	reachable := func(e site.EtcdFacts) bool { return e.Reachable }
	return site.CountEtcdVoters(members) == 2 && !slices.ContainsFunc(members, reachable) &&
		slices.ContainsFunc(members, func(e site.EtcdFacts) bool { return e.ID == lost && !e.Learner })
}
