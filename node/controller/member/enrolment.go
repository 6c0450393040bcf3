package member

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// Enrolment keeps the node's member record in sync with its hostname and static role.
type Enrolment struct {
	controller.Env

	Registrar interface {
		Enrol(context.Context, ledger.EnrolmentRequest) error
	}
	Request ledger.EnrolmentRequest
}

// pollInterval is the time between two runs of this package's controllers while they wait for something.
const pollInterval = 10 * time.Second

// Reconcile implements [controller.Reconciler].
func (e *Enrolment) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !s.IsFounded() || roles.IsRemoved(s.View, s.Self) {
		return controller.Result{}, nil
	}
	own, enrolled, err := roles.Read[roles.MemberRecord](s.View, roles.MemberKey(s.Self))
	if err != nil {
		return controller.Result{}, err
	}
	if enrolled && own.Value.Hostname == e.Request.Hostname && string(own.Value.StaticRole) == e.Request.StaticRole {
		return controller.Result{}, nil
	}
	switch err := e.Registrar.Enrol(ctx, e.Request); {
	case err == nil:
	case enrolled: // an existing member keeps working with its old record
		e.Log.Debug("cannot update this node's member record", "error", err)
	default:
		return controller.Result{Conditions: condition.EnrolmentRefused.New("error", err).List(), Next: pollInterval}, nil
	}
	return controller.Result{Next: pollInterval}, nil
}
