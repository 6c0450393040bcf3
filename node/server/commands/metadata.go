package commands

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller/coordinator"
	"github.com/muster-edge/muster/roles"
)

// maxLostMetadata limits the labels and taints that a preview names for one node.
const maxLostMetadata = 10

// describeLostMetadata names the labels and taints that members lose when their Nodes are recreated, and says how to
// keep them. state has the rows with which they rejoin.
func (c *Commands) describeLostMetadata(ctx context.Context, state roles.State, ids []roles.NodeID) (all []string) {
	if !state.Policy.Kubernetes || state.CAHash() == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, coordinator.VolumeListTimeout)
	defer cancel()
	for _, id := range ids {
		name := state.KubernetesName(id)
		lost, err := c.Cluster.UnmanagedMetadata(ctx, name)
		inRow := slices.Concat(state.Row(id).Labels, state.Row(id).Taints)
		lost = slices.DeleteFunc(lost, func(item string) bool { return slices.Contains(inRow, item) })
		if err != nil {
			all = append(all, fmt.Sprintf("the Node %s is recreated, and the labels and taints that it loses are unknown, "+
				"because Kubernetes cannot be asked (%v)", name, err))
		} else if len(lost) > 0 {
			all = append(all, fmt.Sprintf("the Node %s is recreated without these labels and taints: %s", name, joinUntrusted(lost)))
		}
	}
	if len(all) == 0 {
		return nil
	}
	return append(all, "to keep a label or a taint, add it to the node's row under `nodes`. A row refuses most labels "+
		"under kubernetes.io, because a kubelet may not set them; set those again with kubectl afterwards")
}

// joinUntrusted returns the first labels and taints as one line of limited length.
func joinUntrusted(items []string) string {
	var shown []string
	for _, item := range items[:min(len(items), maxLostMetadata)] {
		shown = append(shown, sanitize.Line(sanitize.Truncate(item)))
	}
	if more := len(items) - len(shown); more > 0 {
		shown = append(shown, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(shown, ", ")
}
