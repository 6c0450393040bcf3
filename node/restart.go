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

// reboots answers people who want this machine to restart.
type reboots struct {
	place  *place
	wish   *restart.Wish
	phases *phases
}

// ask notes that this node is to restart when its site can spare it, or takes that back.
func (r reboots) ask(ctx context.Context, asked api.RebootRequest) (said api.RebootState, err error) {
	m, err := r.place.asMember()
	if err != nil && !asked.Cancel && !errors.Is(err, commands.ErrNoSite) {
		return said, err
	}
	switch {
	case asked.Cancel:
		err = r.wish.TakeBack()
	case m == nil || !m.founded() || roles.IsRemoved(m.ledger.View(), m.self()):
		return api.RebootState{Reason: "this machine belongs to no site"}, nil
	default:
		var now *site.Snapshot
		if now, err = m.watch.Snapshot(); err == nil {
			said, err = m.reboot.Ask(ctx, now, asked.Force, r.phases.present().Phase == api.PhaseRunning)
		}
	}
	if errors.Is(err, restart.ErrRestarting) {
		err = fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	return said, err
}
