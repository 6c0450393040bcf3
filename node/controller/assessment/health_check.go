package assessment

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// HealthCheck runs the user's own check of a machine, such as that of a camera or an application, and caches its result.
// It is safe for concurrent use. A nil *HealthCheck checks nothing.
type HealthCheck struct {
	Stage CheckStage

	mu      sync.Mutex
	lastRun time.Time
	failure condition.Condition
}

// CheckStage runs the muster.check stage of the cloud-config.
type CheckStage interface {
	Check(context.Context) error
}

// healthCheckInterval is the least time between two runs, because a check may be expensive.
const healthCheckInterval = 10 * time.Second

// Apply makes the node's health checks count, and then the user's, if the node is otherwise healthy in its role. Before
// then they would be certain to fail.
func (c *HealthCheck) Apply(ctx context.Context, o Observation) Observation {
	awaitsRole := !o.Member || (o.Kubernetes && o.Role == roles.None)
	awaitsSite := awaitsRole || o.AwaitingUpgrade
	if health, _ := o.nodeHealth(); c == nil || health != Healthy || awaitsSite {
		return o
	}
	for _, f := range o.Failures {
		if f.IsLocal {
			o.FailedCheck = condition.First(o.FailedCheck, f.Cause)
		} else {
			o.PendingCheck = condition.First(o.PendingCheck, f.Cause)
		}
	}
	if len(o.Failures) == 0 && !o.AwaitsFirstCNI { // the user's check may need pods
		o.FailedCheck = c.Run(ctx)
	}
	if o.HasDiskPressure {
		o.PendingCheck = condition.First(o.FailedCheck, o.PendingCheck)
		o.FailedCheck = condition.Condition{}
	}
	return o
}

// Run returns the failure of the user's check, if there is one.
func (c *HealthCheck) Run(ctx context.Context) condition.Condition {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastRun.IsZero() || time.Since(c.lastRun) >= healthCheckInterval {
		c.failure = condition.Condition{}
		if err := c.Stage.Check(ctx); err != nil {
			c.failure = condition.CustomCheckFailed.New("error", err)
		}
		c.lastRun = time.Now()
	}
	return c.failure
}
