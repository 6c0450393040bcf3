package checks

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
)

// NodeStatus is the agent's own status.
type NodeStatus interface {
	IsRunning() bool
	Conditions() condition.Reports
}

// Node passes if the agent produces its status, runs in its role, and knows of no error.
type Node struct{ Status NodeStatus }

// Probe implements [Probe].
func (p Node) Probe(context.Context, *site.Snapshot) health.Result {
	isRunning := p.Status.IsRunning()
	reports := p.Status.Conditions()
	problems := reports.WithSeverity(condition.Error)
	if !isRunning && len(problems) == 0 {
		problems = reports.Blocking()
		if len(problems) == 0 {
			return health.Result{}
		}
	}
	// Without a bundle, no other check sees the pods that wait for a lost volume.
	return resultOf(append(problems, withCode(reports, condition.VolumesLost, condition.VolumesDeleting)...))
}

func withCode(reports condition.Reports, codes ...condition.Code) condition.Reports {
	return slices.DeleteFunc(slices.Clone(reports), func(r condition.Report) bool { return !slices.Contains(codes, r.Code) })
}

func resultOf(problems condition.Reports) health.Result {
	var causes condition.List
	for _, r := range problems {
		causes = append(causes, r.Condition)
	}
	return health.ResultOf(causes...)
}

// Replica is this node's copy of the ledger; *ledger.Ledger implements it.
type Replica interface {
	Sync(context.Context) error
	Status() ledger.Status
}

// Ledger passes if a quorum confirms a leader that has committed in its term, and this copy has all its entries. It
// appends nothing, because each entry wakes every controller of the site. [Disk] shows that the voters can write.
type Ledger struct{ Replica Replica }

// Probe implements [Probe].
func (p Ledger) Probe(ctx context.Context, _ *site.Snapshot) health.Result {
	err := p.Replica.Sync(ctx)
	if diverged, ok := errors.AsType[*ledger.DivergedError](err); ok {
		return health.ResultOf(condition.LedgerDiverged.New("other", diverged.Coordinator, "index", diverged.Index))
	}
	if err != nil {
		return health.ResultOf(condition.LedgerNotConfirmed.New("error", err))
	}
	return health.ResultOf(WriteFailure(p.Replica.Status().WriteErr))
}

// Redundancy passes on a master that sees all masters serve and vote with current data, so that any of them may stop.
type Redundancy struct {
	Replica Replica
	Status  NodeStatus
}

// Probe implements [Probe].
func (p Redundancy) Probe(_ context.Context, s *site.Snapshot) health.Result {
	if !s.IsMaster() || s.State.Policy.MasterCount() == 1 {
		return health.NotApplicable()
	}
	switch t := s.FaultTolerance(p.Replica.Status()); {
	case t.Online < t.Masters:
		return health.ResultOf(condition.ControlPlaneDegraded.New("ready", t.Online, "total", t.Masters))
	case t.Failures > 0 || !s.ExpectsRedundancy(): // decideRedundancy reports a lack of masters
		return health.ResultOf()
	}
	if causes := withCode(p.Status.Conditions(), condition.WitnessUnreachable, condition.TiebreakerStateLost); len(causes) > 0 {
		return resultOf(causes)
	}
	return health.ResultOf(condition.WitnessNotVoting.New())
}

// CustomTimeout limits the user's own check. A slower one fails.
const CustomTimeout = time.Minute

// Custom runs the muster.check stage of the image and of the cloud-config, once the node runs in its role.
type Custom struct {
	// Stage is nil if neither has one.
	Stage interface {
		Run(context.Context) condition.Condition
	}
	Status NodeStatus
}

// Probe implements [Probe].
func (p Custom) Probe(ctx context.Context, _ *site.Snapshot) health.Result {
	switch {
	case p.Stage == nil:
		return health.NotApplicable()
	case !p.Status.IsRunning():
		return health.Result{}
	}
	return health.ResultOf(p.Stage.Run(ctx))
}
