package coordinator

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

const (
	// maxVolumeCheckInterval is the time between two listings of the volumes in a site that does not change.
	maxVolumeCheckInterval = time.Minute
	// volumeMonitorInterval and volumeCleanerInterval are the times between two runs while there is work.
	volumeMonitorInterval, volumeCleanerInterval = 10 * time.Second, 5 * time.Second
	// VolumeListTimeout leaves a command the time to respond while the API server hangs.
	VolumeListTimeout = 3 * time.Second
	// maxListedClaims is how many claims a condition names.
	maxListedClaims = 5
)

// VolumeLister lists the cluster's local volumes; *admin.Cluster implements it.
type VolumeLister interface {
	LocalVolumes(context.Context) ([]admin.LocalVolume, error)
}

// ClaimsByNode returns the claims of the local volumes of each current or former node. It needs a master.
func ClaimsByNode(ctx context.Context, s *site.Snapshot, cluster VolumeLister) (map[roles.NodeID][]roles.Claim, error) {
	if !s.State.Policy.Kubernetes || s.State.CAHash() == "" {
		return nil, nil
	}
	if !ownsCluster(s) {
		return nil, errors.New("this master is joining or restoring the cluster")
	}
	ctx, cancel := context.WithTimeout(ctx, VolumeListTimeout)
	defer cancel()
	volumes, err := cluster.LocalVolumes(ctx)
	if err != nil {
		return nil, err
	}
	// Former names count for volumes without a mark, such as those in a restored snapshot.
	byName := map[string]roles.NodeID{}
	for id, r := range roles.All[roles.Removed](s.View, roles.PrefixRemoved) {
		byName[r.Name] = id
	}
	for id, r := range roles.All[roles.Revoked](s.View, roles.PrefixRevoked) {
		byName[r.Hostname] = id
	}
	for id, name := range s.State.Names {
		byName[name] = id
	}
	claims := map[roles.NodeID][]roles.Claim{}
	for _, v := range volumes {
		id := roles.NodeID(v.LostWith)
		if !roles.HasLeft(s.View, id) {
			id = byName[v.Node]
		}
		claims[id] = append(claims[id], roles.Claim(v.Claim))
	}
	return claims, nil
}

// ownsCluster reports whether a master's API server, if it runs, has the site's current data.
func ownsCluster(s *site.Snapshot) bool {
	return !s.State.Restore.InProgress() && !s.State.RoleGenerations[s.Self].IsPending()
}

// VolumeMonitor reports, on masters, the local volumes of nodes that are offline or have left the site. It follows
// volumes instead of pods, so a condition lasts until the node returns or the volumes are deleted.
type VolumeMonitor struct {
	Cluster interface {
		VolumeLister
		UnmarkOwnVolumes(ctx context.Context, name string) error
	}

	checks recheck
	// claims is the last successful listing, and err the error of the last attempt.
	claims map[roles.NodeID][]roles.Claim
	err    error
}

// monitoredNodes returns, on a master, the other nodes that are offline or have left the site.
func monitoredNodes(s *site.Snapshot) []roles.NodeID {
	if !s.IsMaster() {
		return nil
	}
	all := slices.DeleteFunc(slices.Collect(maps.Keys(s.State.Names)), s.IsOnline)
	for _, e := range slices.Concat(s.View.List(roles.PrefixRemoved), s.View.List(roles.PrefixRevoked)) {
		all = append(all, e.Node())
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(id roles.NodeID) bool { return id == s.Self })
}

// Reconcile implements [controller.Reconciler].
func (m *VolumeMonitor) Reconcile(ctx context.Context, s *site.Snapshot) (result controller.Result, _ error) {
	absent := monitoredNodes(s)
	if len(absent) == 0 {
		*m = VolumeMonitor{Cluster: m.Cluster}
		return result, nil
	}
	if m.checks.isDue(s, maxVolumeCheckInterval) {
		claims, err := m.list(ctx, s)
		if m.err = err; err == nil {
			m.claims = claims
		}
	}
	for _, id := range absent {
		names := roles.SortedNames(m.claims[id], roles.Claim.String)
		listed := names[:min(len(names), maxListedClaims)]
		count := len(names)
		var c condition.Condition
		hasLeft := roles.HasLeft(s.View, id)
		switch {
		case hasLeft && s.View.IndexOf(roles.VolumesKey(id)) > 0:
			c, m.checks = condition.VolumesDeleting.New(), recheck{} // the listing is about to be outdated
		case hasLeft && count > 0:
			c = condition.VolumesLost.New("claims", listed, "count", count, "id", id)
		case count > 0:
			c = condition.VolumesUnavailable.New("claims", listed, "count", count, "node", id)
		case !hasLeft && m.err != nil:
			c = UnknownVolumes(s, id, sanitize.Line(m.err.Error()))
		}
		result.Conditions = append(result.Conditions, c.About(string(id)).List()...)
		if !hasLeft || !c.IsZero() || m.err != nil {
			result.Next = volumeMonitorInterval
		}
	}
	return result, nil
}

// list returns the claims by node. The restore of another cluster marks every volume as lost, so it first clears those
// that this master has on a data disk of that cluster.
func (m *VolumeMonitor) list(ctx context.Context, s *site.Snapshot) (map[roles.NodeID][]roles.Claim, error) {
	if s.State.Epoch.IsRestored() && ownsCluster(s) {
		ctx, cancel := context.WithTimeout(ctx, VolumeListTimeout)
		defer cancel()
		if err := m.Cluster.UnmarkOwnVolumes(ctx, s.State.Names[s.Self]); err != nil {
			return nil, err
		}
	}
	return ClaimsByNode(ctx, s, m.Cluster)
}

// UnknownVolumes returns the condition of an offline node whose volumes cannot be listed, if it has reported any.
func UnknownVolumes(s *site.Snapshot, id roles.NodeID, cause string) condition.Condition {
	if last, _ := s.Facts(id); !last.Kubernetes.HasVolumes {
		return condition.Condition{}
	}
	return condition.VolumesUnknown.New("error", cause).About(string(id))
}

// VolumeCleaner deletes the claims and pods of the volumes that an admin has given up with a removed node.
// [roles.LostVolumes] names each claim by its UID, so a coordinator that resumes after being frozen does no harm.
type VolumeCleaner struct {
	controller.Env

	K3s        K3s
	Leadership Leadership
	Cluster    interface {
		DeleteVolumes(context.Context, []admin.Claim) (done bool, err error)
	}
}

// Reconcile implements [controller.Reconciler].
func (c *VolumeCleaner) Reconcile(ctx context.Context, s *site.Snapshot) (result controller.Result, errs error) {
	for id, lost := range roles.All[roles.LostVolumes](s.View, roles.PrefixVolumes) {
		result.Next = volumeCleanerInterval
		switch {
		case !roles.HasLeft(s.View, id):
			if !isBeingRemoved(s.State, id) {
				errs = errors.Join(errs, c.deleteRecord(ctx, s, id))
			}
		case !ownsCluster(s):
		case !c.K3s.State().Serving:
			result.Conditions = transferToServingMaster(ctx, s, c.Leadership, condition.CleanupAwaitsAPIServer.New())
			return result, errs
		default:
			errs = errors.Join(errs, c.deleteVolumes(ctx, s, id, lost.Claims))
		}
	}
	return result, errs
}

func isBeingRemoved(s roles.State, id roles.NodeID) bool {
	return s.Requests[id] == roles.RequestRemove || (s.Replacement.Stops(id) && s.Replacement.RemoveNode)
}

func (c *VolumeCleaner) deleteVolumes(ctx context.Context, s *site.Snapshot, id roles.NodeID, all []roles.Claim) error {
	var claims []admin.Claim
	for _, claim := range all {
		claims = append(claims, admin.Claim(claim))
	}
	if done, err := c.Cluster.DeleteVolumes(ctx, claims); !done {
		return err
	}
	names := roles.JoinNames(roles.SortedNames(all, roles.Claim.String))
	c.Event("replacement", "the claims of "+c.NodeName(id)+" were deleted: "+names, "an admin confirmed their loss")
	return c.deleteRecord(ctx, s, id)
}

func (c *VolumeCleaner) deleteRecord(ctx context.Context, s *site.Snapshot, id roles.NodeID) error {
	key := roles.VolumesKey(id)
	_, err := c.Ledger.Propose(ctx, decisions.Txn{}.If(key, s.View.IndexOf(key)).Delete(key))
	if errors.Is(err, ledger.ErrConflict) {
		return nil
	}
	return err
}
