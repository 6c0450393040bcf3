package coordinator

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
)

// pendingPodsInterval is between two looks at pods that do not begin. Each takes two questions to the API server of this machine.
const pendingPodsInterval = time.Minute

// PendingPodMonitor says, while this node coordinates, why pods do not begin, where that is none of their own fault.
type PendingPodMonitor struct {
	Serving func() bool // this node's API server answers
	Cluster interface {
		DiagnosePendingPods(context.Context) (condition.List, error)
	}

	lastCheck time.Time
	messages  []string
}

// Run asks Kubernetes from time to time.
func (p *PendingPodMonitor) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if !s.IsCoordinator() || !s.State.Policy.Kubernetes || !p.Serving() {
		p.lastCheck, p.messages = time.Time{}, nil
		return nil, nil
	}
	if time.Since(p.lastCheck) < pendingPodsInterval {
		return p.messages, nil
	}
	messages, err := p.Cluster.DiagnosePendingPods(ctx)
	p.lastCheck = time.Now() // an API server that is too busy to answer is not asked at once again
	if err == nil {
		p.messages = nil
		for _, c := range messages {
			p.messages = append(p.messages, c.String())
		}
	}
	return p.messages, err
}
