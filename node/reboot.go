package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// rebootHandler serves `muster node reboot`.
type rebootHandler struct {
	state   *siteState
	store   *restart.Store
	changed *notify.Notifier
}

// handle requests a lease to reboot this node, or cancels that request.
func (h rebootHandler) handle(ctx context.Context, req api.RebootRequest) (resp api.RebootState, err error) {
	m, err := h.state.asMember()
	if err != nil && !req.Cancel && !errors.Is(err, commands.ErrNoSite) {
		return resp, err
	}
	switch {
	case req.Cancel:
		err = h.store.CancelReboot()
		if m != nil {
			m.restart.ResetDrain()
		}
		h.changed.Notify()
	case m == nil || !m.isFounded() || roles.IsRemoved(m.ledger.View(), m.self()):
		return api.RebootState{Conditions: condition.TypeRestartPending.Pending(
			"The node belongs to no site, so it needs no restart lease.").List().Explain(nil)}, nil
	default:
		var snapshot *site.Snapshot
		if snapshot, err = m.watch.Snapshot(); err == nil {
			resp, err = m.restart.RequestReboot(ctx, snapshot, req)
		}
	}
	if errors.Is(err, restart.ErrRestarting) {
		err = fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	return resp, err
}
