package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// adminKubeconfig is where K3s writes the administrator's credentials on a server.
const adminKubeconfig = "/etc/rancher/k3s/k3s.yaml"

// KubeconfigPath returns the host path of a master's admin kubeconfig. Its server is reachable only from that node's
// network namespace.
func (l *Lab) KubeconfigPath(name string) string {
	return filepath.Join(l.NodeDir(name), "etc-rancher", strings.TrimPrefix(adminKubeconfig, "/etc/rancher"))
}

// APIServerNode returns the first ready master. If none is ready, it returns the first running node that has a
// kubeconfig, so that an unhealthy cluster can be inspected.
func (l *Lab) APIServerNode(ctx context.Context) (NodeStatus, error) {
	rows, err := l.Status(ctx)
	if err != nil {
		return NodeStatus{}, err
	}
	rows = slices.DeleteFunc(rows, func(row NodeStatus) bool {
		_, err := os.Stat(l.KubeconfigPath(row.Name))
		return row.PID == 0 || err != nil
	})
	if len(rows) == 0 {
		return NodeStatus{}, errors.New("no running node has a kubeconfig yet; check progress with `muster lab status`")
	}
	ready := slices.IndexFunc(rows, func(row NodeStatus) bool { return row.Ready && row.Role.IsMaster() })
	return rows[max(ready, 0)], nil
}

// Kubectl runs kubectl with the admin kubeconfig in [Lab.APIServerNode].
func (l *Lab) Kubectl(ctx context.Context, c Command) error {
	master, err := l.APIServerNode(ctx)
	if err != nil {
		return fmt.Errorf("kubectl: %w", err)
	}
	// A node that installed K3s itself has no kubectl symlink, so fall back to `k3s kubectl`.
	const script = `if command -v kubectl >/dev/null; then exec kubectl "$@"; else exec k3s kubectl "$@"; fi`
	c.Args = append([]string{"/bin/sh", "-c", script, "kubectl"}, c.Args...)
	c.Env = append(c.Env, "KUBECONFIG="+adminKubeconfig)
	if err := l.Run(ctx, master.Name, c); err != nil {
		return fmt.Errorf("kubectl: %w", err)
	}
	return nil
}
