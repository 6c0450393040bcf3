package k3s

import (
	"context"
	"net/url"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/upstream"
)

// hasReportedPods reports whether every container that Kubernetes shows as ready on this node has started since the
// machine booted. After a reboot, the old status remains until the kubelet replaces it. Start times cannot tell, because
// the clock may be set after the boot.
func hasReportedPods(ctx context.Context, root string, c *kubeapi.Client, node string) bool {
	if !exists(root + upstream.ContainerdStateDir) { // the node uses another runtime
		return true
	}
	type pod struct {
		Status struct {
			ContainerStatuses []struct {
				ContainerID string
				Ready       bool
			}
		}
	}
	isStale := false
	query := url.Values{"fieldSelector": {"status.phase=Running,spec.nodeName=" + node}}
	err := kubeapi.Each(ctx, c, "/api/v1/pods?"+query.Encode(), "", kubeapi.WholeObjects, func(p pod) {
		for _, container := range p.Status.ContainerStatuses {
			id, isOurs := strings.CutPrefix(container.ContainerID, "containerd://")
			if isOurs && container.Ready && !exists(filepath.Join(root, upstream.ContainerdTaskDir, id)) {
				isStale = true
			}
		}
	})
	return err == nil && !isStale // after an error, the next poll asks again
}
