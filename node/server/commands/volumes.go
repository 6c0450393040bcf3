package commands

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// planVolumes adds the volumes that a change gives up to its plan, and returns the claims to delete.
func (c *Commands) planVolumes(ctx context.Context, s *site.Snapshot, change *api.Change) []roles.Claim {
	add := func(format string, args ...any) {
		change.Effects = append(change.Effects, fmt.Sprintf(format, args...))
	}
	if change.Action == roles.RequestLeave { // a node may not have claims deleted, because it may be stolen
		ctx, cancel := context.WithTimeout(ctx, coordinator.VolumeListTimeout)
		defer cancel()
		var mayHaveMore bool
		if change.Volumes, mayHaveMore = c.Cluster.OwnVolumes(ctx, change.Hostname); mayHaveMore {
			change.Volumes = append(change.Volumes, api.UnknownVolumes)
		}
		if len(change.Volumes) > 0 {
			add("the cluster loses these local volumes, although their data stays on the disk: %s",
				strings.Join(change.Volumes, ", "))
			add("their pods wait until you run `muster node remove %s` on a master", change.ID)
		}
		return nil
	}
	id := roles.NodeID(change.ID)
	all, err := coordinator.ClaimsByNode(ctx, s, c.Cluster)
	names := claimNames(all[id])
	last, hasFacts := s.Facts(id) // also known while the node is offline
	switch {
	case err != nil:
		add("Kubernetes cannot be asked for its local volumes (%v), so no claim is deleted; "+
			"`muster why` names them later", err)
		mayHaveVolumes := !hasFacts || last.Kubernetes.HasVolumes
		if change.Action == roles.RequestRemove && mayHaveVolumes {
			change.Volumes = []string{api.UnknownVolumes}
		}
	case len(names) == 0:
	case change.Action == roles.RequestReplace:
		add("these local volumes are kept, and their pods wait for it: %s", strings.Join(names, ", "))
	default:
		change.Volumes = names
		add("the data in these local volumes is lost: %s", strings.Join(names, ", "))
		add("their claims and pods are deleted; a StatefulSet or an operator starts again with an empty volume, and " +
			"you must create any other claim again")
		return all[id]
	}
	return nil
}

func claimNames(claims []roles.Claim) []string {
	return slices.Compact(roles.SortedNames(claims, roles.Claim.String))
}

// checkVolumeLoss returns an error unless an admin has confirmed each lost volume.
func checkVolumeLoss(ctx context.Context, change api.Change, confirmed []string) error {
	if len(change.Volumes) > 0 && api.CallerOf(ctx).Role != roles.LevelAdmin {
		return fmt.Errorf("%w: only an admin can give up the local volumes of %s (%s)",
			api.ErrRefused, change.Hostname, strings.Join(change.Volumes, ", "))
	}
	return api.CheckVolumeLoss(change.Volumes, confirmed)
}
