package member

import (
	"context"
	"log/slog"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// Enrolment keeps this node's own record in the ledger what it says of itself.
type Enrolment struct {
	Ledger interface {
		Enrol(context.Context, ledger.EnrolmentRequest) error
	}
	Request ledger.EnrolmentRequest // what it says
	Log     *slog.Logger
}

// Run asks to be entered, or to be entered anew.
func (e *Enrolment) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if !s.IsFounded() || roles.IsRemoved(s.View, s.Self) {
		return nil, nil
	}
	own, enrolled, err := roles.Read[roles.MemberRecord](s.View, roles.MemberKey(s.Self))
	if err != nil {
		return nil, err
	}
	req := e.Request
	if enrolled && own.Value.Hostname == req.Hostname && string(own.Value.StaticRole) == req.StaticRole {
		return nil, nil
	}
	switch err := e.Ledger.Enrol(ctx, req); {
	case err == nil:
	case enrolled: // a member that merely changed its name works on without
		e.Log.Debug("renew own record", "error", err)
	default:
		return []string{"waiting to be entered as a member: " + err.Error()}, nil
	}
	return nil, nil
}
