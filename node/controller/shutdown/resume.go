package shutdown

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
)

// marker is the content of [Controller.MarkerFile].
type marker struct {
	Deadline time.Time `json:"deadline"` // for the applications
	Scope    scope     `json:"scope"`
}

// mark lets the next agent finish the shutdown, in case this one is killed.
func (c *Controller) mark(p *progress) {
	if err := durable.WriteJSON(c.MarkerFile, marker{Deadline: p.deadline, Scope: p.scope}); err != nil {
		c.Log.Warn("the shutdown will end if the agent is killed", "error", err)
	}
}

// resume continues the shutdown of an earlier agent, if there is one.
func (c *Controller) resume() {
	var m marker
	if durable.ReadJSON(c.MarkerFile, &m) != nil { // it is usually missing
		return
	}
	timeout := min(max(0, time.Until(m.Deadline)), api.MaxShutdownTimeout) // the clock may have jumped
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		c.stopApplications(ctx, timeout, m.Scope, "the previous agent")
		if m.Scope == scopeSite { // the master's stream is gone, so only the deadline says that all applications have stopped
			<-ctx.Done()
		}
	}()
}
