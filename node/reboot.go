package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// rebootHandler answers people who want this machine to restart.
type rebootHandler struct {
	state    *siteState
	requests *restart.RequestStore
	phases   *phaseTracker
}

// handle notes that this node is to restart when its site can spare it, or takes that back.
func (h rebootHandler) handle(ctx context.Context, req api.RebootRequest) (resp api.RebootState, err error) {
	m, err := h.state.asMember()
	if err != nil && !req.Cancel && !errors.Is(err, commands.ErrNoSite) {
		return resp, err
	}
	switch {
	case req.Cancel:
		err = h.requests.Cancel()
	case m == nil || !m.isFounded() || roles.IsRemoved(m.ledger.View(), m.self()):
		return api.RebootState{Reason: "this machine belongs to no site"}, nil
	default:
		var snapshot *site.Snapshot
		if snapshot, err = m.watch.Snapshot(); err == nil {
			resp, err = m.reboot.Request(ctx, snapshot, req.Force, h.phases.get().Phase == api.PhaseRunning)
		}
	}
	if errors.Is(err, restart.ErrRestarting) {
		err = fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	return resp, err
}
