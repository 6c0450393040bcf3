package k3s

import (
	"context"
	"time"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/k3s/upstream"
)

// exitTimeout is how long the pods wait for K3s to exit. A server without quorum takes longer than its kubelet does.
const exitTimeout = 10 * time.Second

// StopPods stops K3s, and then a group of pods within timeout, because the machine is going down. See [pods.Machine.Stop].
//
// The kubelet's graceful node shutdown is no alternative: it marks the pods as failed, so they are replaced on nodes that
// are going down too, or never start again (killPods in pkg/kubelet/nodeshutdown/nodeshutdown_manager.go).
func StopPods(ctx context.Context, group pods.Group, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	exiting, cancelExit := context.WithTimeout(ctx, min(exitTimeout, timeout/3))
	defer cancelExit()
	for _, role := range []Role{Agent, Server} {
		_ = systemd{systemctl: host.Systemctl}.stop(exiting, role) // the pods must stop regardless
	}
	return pods.Machine{BinariesDir: upstream.BinariesDir}.Stop(ctx, group)
}
