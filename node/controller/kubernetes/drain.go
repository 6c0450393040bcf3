package kubernetes

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// defaultDrainTimeout is for how long pods may take to leave this node, where nobody says something else: longer than a pod has
// to end by default (30 s).
const defaultDrainTimeout = 2 * time.Minute

// dnsReadyTimeout bounds, from the start of a drain, a master's wait for cluster DNS, which may be down for another reason.
const dnsReadyTimeout = time.Minute

// Drainer keeps pods from a node, and lets them come again; *admin.Cluster is one.
type Drainer interface {
	Drain(ctx context.Context, role k3s.Role, node string) (left []string, err error)
	DNSStarting(ctx context.Context) (bool, error)
	Uncordon(ctx context.Context, role k3s.Role, node string) error
}

// NodeDrainer leave this node before it restarts or gives its place on, and may come back afterwards.
type NodeDrainer struct {
	Cluster Drainer
	State   func() k3s.State
	// uncordoned says that pods may come to this node. An agent before this one may have ended while it kept them away.
	uncordoned atomic.Bool
}

// Drain asks the pods of this node to go elsewhere, and says whom it waits for: nobody once they are gone, have nowhere
// to go, or had their time since begun, which is set at the first call.
func (d *NodeDrainer) Drain(ctx context.Context, s *site.Snapshot, startedAt *time.Time) (waiting string) {
	if !s.State.Policy.Kubernetes || !d.State().Running {
		return ""
	}
	if startedAt.IsZero() {
		if !hasOtherReadyNode(s) {
			return ""
		}
		*startedAt = time.Now()
	}
	timeout, limit := defaultDrainTimeout, ""
	if s.OwnLease(rollout.KindUpgrade).Fence > 0 && s.RolloutState.Target.DrainTimeout != 0 {
		timeout = s.RolloutState.Target.DrainTimeout
	}
	if timeout > 0 {
		if time.Since(*startedAt) >= timeout {
			return ""
		}
		limit = fmt.Sprintf(", for %s at most", timeout)
	}
	d.uncordoned.Store(false)
	left, err := d.Cluster.Drain(ctx, k3sRole(s.State.Roles[s.Self]), s.State.Names[s.Self])
	switch {
	case err != nil:
		return fmt.Sprintf("pods of it could not be asked to go elsewhere: %s", sanitize.Line(err.Error()))
	case len(left) > 0:
		return fmt.Sprintf("%d of its pods go elsewhere first%s: %s",
			len(left), limit, strings.Join(left[:min(len(left), 5)], ", "))
	}
	// The evicted CoreDNS pod is the only one. Its replacement needs an API server to become ready, and this may be the
	// only one too.
	if s.State.Roles[s.Self].IsMaster() && time.Since(*startedAt) < dnsReadyTimeout {
		if starting, err := d.Cluster.DNSStarting(ctx); err == nil && starting {
			return "cluster DNS has to become ready on another node first"
		}
	}
	return ""
}

func hasOtherReadyNode(s *site.Snapshot) bool {
	for id := range s.State.Roles {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && f.Kubernetes.NodeReady {
			return true
		}
	}
	return false
}

// Uncordon lets pods come to this node again, also after a restart or when it was an agent before this one
// that had kept them away.
func (d *NodeDrainer) Uncordon(ctx context.Context, s *site.Snapshot) error {
	if r := s.State.Replacement; r != nil && r.Old == s.Self && r.Step != roles.StepJoin {
		return nil
	}
	if d.uncordoned.Load() || !s.State.Policy.Kubernetes || !d.State().NodeReady {
		return nil
	}
	d.uncordoned.Store(true) // before: another controller may drain in the same moment
	err := d.Cluster.Uncordon(ctx, k3sRole(s.State.Roles[s.Self]), s.State.Names[s.Self])
	if err != nil {
		d.uncordoned.Store(false)
	}
	return err
}

func k3sRole(role roles.Role) k3s.Role {
	if role.IsMaster() {
		return k3s.Server
	}
	return k3s.Agent
}
