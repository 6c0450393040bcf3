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

// Enrolment creates and updates this node's member record.
type Enrolment struct {
	controller.Env

	Registrar interface {
		Enrol(context.Context, ledger.EnrolmentRequest) error
	}
	Request ledger.EnrolmentRequest
}

// Info implements [controller.Controller].
func (*Enrolment) Info() controller.Info {
	return controller.Info{
		Name: "enrolment", Scope: controller.Member, Period: 10 * time.Second, Input: controller.PartialSnapshot,
		Description: "Keeps the node's member record in sync with its hostname and static role.",
	}
}

// IsIdle implements [controller.Idler].
func (e *Enrolment) IsIdle(s *site.Snapshot) bool {
	own, enrolled, err := roles.Read[roles.MemberRecord](s.View, roles.MemberKey(s.Self))
	return err == nil && enrolled && e.matches(own.Value)
}

// Reconcile implements [controller.Controller].
func (e *Enrolment) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	if !s.IsFounded() || roles.IsRemoved(s.View, s.Self) {
		return nil, nil
	}
	own, enrolled, err := roles.Read[roles.MemberRecord](s.View, roles.MemberKey(s.Self))
	if err != nil {
		return nil, err
	}
	if enrolled && e.matches(own.Value) {
		return nil, nil
	}
	switch err := e.Registrar.Enrol(ctx, e.Request); {
	case err == nil:
	case enrolled: // an existing member keeps working with its old record
		e.Log.Debug("cannot update this node's member record", "error", err)
	default:
		return condition.EnrolmentRefused.New("error", err).List(), nil
	}
	return nil, nil
}

// matches reports whether a member record is the one that this node requests.
func (e *Enrolment) matches(record roles.MemberRecord) bool {
	return record.Hostname == e.Request.Hostname && string(record.StaticRole) == e.Request.StaticRole
}
