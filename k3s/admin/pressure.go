package admin

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi"
)

// NodesWithDiskPressure returns the names of the nodes that evict pods for lack of space.
func (c *Cluster) NodesWithDiskPressure(ctx context.Context) (names []string, err error) {
	type node struct { // without the quantities that a kubelet can write
		metav1.ObjectMeta `json:"metadata"`

		Status struct{ Conditions []corev1.NodeCondition }
	}
	err = c.withClient(k3s.Server, func(client apiClient) error {
		return kubeapi.Each(ctx, client.Client, "/api/v1/nodes", "", kubeapi.WholeObjects, func(n node) {
			for _, state := range n.Status.Conditions {
				if state.Type == corev1.NodeDiskPressure && state.Status == corev1.ConditionTrue {
					names = append(names, n.Name)
				}
			}
		})
	})
	if err != nil {
		return nil, fmt.Errorf("list the nodes: %w", err)
	}
	return names, nil
}
