package assessment

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/roles"
)

// Check is what the owner of a machine says has to work on it: a camera, a share, the page of a program. Whoever judges
// an image asks it. It is safe for concurrent use, and nil asks nothing.
type Check struct {
	// Run returns what fails.
	Run func(context.Context) error

	mu     sync.Mutex
	asked  time.Time
	failed string
}

// checkAgain is between two runs.
const checkAgain = 10 * time.Second

// Ask adds the answer to what was seen of a node that is well in its role. Before that the check has nothing to work
// with. An answer counts for a while, for a check may cost something.
func (c *Check) Ask(ctx context.Context, o Observation) Observation {
	if how, _ := o.ofNode(); c == nil || how != Well || !o.Member || o.GivesWay || o.Kubernetes && o.Role == roles.None {
		return o
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.asked.IsZero() || time.Since(c.asked) >= checkAgain {
		c.failed = ""
		if err := c.Run(ctx); err != nil {
			c.failed = err.Error()
		}
		c.asked = time.Now()
	}
	o.Check = c.failed
	return o
}
