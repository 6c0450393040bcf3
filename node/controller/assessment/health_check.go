package assessment

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/roles"
)

// HealthCheck is what the owner of a machine says has to work on it: a camera, a share, the page of a program. Whoever judges
// an image asks it. It is safe for concurrent use, and nil asks nothing.
type HealthCheck struct {
	// Run returns what fails.
	Run func(context.Context) error

	mu      sync.Mutex
	lastRun time.Time
	failure string
}

// healthCheckInterval is between two runs.
const healthCheckInterval = 10 * time.Second

// Apply adds the answer to what was seen of a node that is well in its role. Before that the check has nothing to work
// with. An answer counts for a while, for a check may cost something.
func (c *HealthCheck) Apply(ctx context.Context, o Observation) Observation {
	if health, _ := o.nodeHealth(); c == nil || health != Healthy || !o.Member || o.AwaitingUpgrade || o.Kubernetes && o.Role == roles.None {
		return o
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastRun.IsZero() || time.Since(c.lastRun) >= healthCheckInterval {
		c.failure = ""
		if err := c.Run(ctx); err != nil {
			c.failure = err.Error()
		}
		c.lastRun = time.Now()
	}
	o.CheckFailure = c.failure
	return o
}
