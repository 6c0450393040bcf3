package coordinator

import (
	"context"
	"time"

	"github.com/muster-edge/muster/node/site"
)

// stuckPause is between two looks at pods that do not begin. Each takes two questions to the API server of this machine.
const stuckPause = time.Minute

// Stuck says, while this node coordinates, why pods do not begin, where that is none of their own fault.
type Stuck struct {
	Serving func() bool // this node's API server answers
	Cluster interface {
		Stuck(context.Context) ([]string, error)
	}

	looked time.Time
	said   []string
}

// Run asks Kubernetes from time to time.
func (p *Stuck) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if s.LeaderSince.IsZero() || !s.State.Policy.Kubernetes || !p.Serving() {
		p.looked, p.said = time.Time{}, nil
		return nil, nil
	}
	if time.Since(p.looked) < stuckPause {
		return p.said, nil
	}
	said, err := p.Cluster.Stuck(ctx)
	p.looked = time.Now() // an API server that is too busy to answer is not asked at once again
	if err == nil {
		p.said = said
	}
	return p.said, err
}
