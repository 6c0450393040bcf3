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
	var pods struct {
		Items []struct {
			Status struct {
				ContainerStatuses []struct {
					ContainerID string
					Ready       bool
				}
			}
		}
	}
	query := url.Values{"fieldSelector": {"status.phase=Running,spec.nodeName=" + node}}
	if c.GetJSON(ctx, "/api/v1/pods?"+query.Encode(), &pods) != nil {
		return false // the next poll asks again
	}
	for _, pod := range pods.Items {
		for _, container := range pod.Status.ContainerStatuses {
			id, isOurs := strings.CutPrefix(container.ContainerID, "containerd://")
			if isOurs && container.Ready && !exists(filepath.Join(root, upstream.ContainerdTaskDir, id)) {
				return false
			}
		}
	}
	return true
}
