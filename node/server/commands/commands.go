package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Commands are what a person may ask of this member. Each exported method answers an
// endpoint of the API: see [Answers].
type Commands struct {
	Ledger Ledger
	Now    func() (*site.Snapshot, error)
	// Since is since when this node has been in the site, or has been back.
	Since    time.Time
	Secrets  *member.Secrets
	Tokens   *network.TokenKeeper
	Cluster  Cluster
	Distro   Distro
	StateDir string
	Name     func(peer.ID) string
	// Where returns where nodes can be reached, as HOST:PORT.
	Where func() map[peer.ID][]string
	// Foreign returns the other sites with this token that are in sight.
	Foreign func() []merge.Foreigner
	// Fetch writes the image of a source beside this machine's own, no faster than rate in bytes a second (0: no limit).
	Fetch func(ctx context.Context, source string, rate int64) (rollout.Image, error)
	Event func(kind, what, reason string)
	// Keeper has this machine's configuration, Planner tells what comes of another one.
	Keeper *trial.Store
	Reader *trial.Planner
	// Changed has this node look again at what it is to do.
	Changed func()
	// Generation moves this node to a recovered ledger.
	Generation *recovery.Generation
	// Recover has the site go on from this node, whose masters are lost, and from a snapshot that it has.
	Recover func(context.Context, api.RecoveryRequest, *recovery.Found) (api.RecoveryPlan, error)
}

// Ledger is what of the ledger commands need; *ledger.Ledger is one.
type Ledger interface {
	merge.EndingLedger
	Status() ledger.Status
	Site() ledger.Site
	RequestMerge(ctx context.Context, via peer.ID, asked bool) error
	Sync(ctx context.Context) error
	Confirm(ctx context.Context, signature []byte) error
}

// Answers are what a member of a site answers by its commands. open returns them, or why there are none.
func Answers(open func() (*Commands, error)) []api.Handler {
	return []api.Handler{
		answer(open, api.GetSite, (*Commands).Site),
		answer(open, api.MergeSite, (*Commands).Merge),
		answer(open, api.GetLedger, (*Commands).Decisions),
		answer(open, api.GetPolicy, (*Commands).Policy),
		answer(open, api.SetPolicy, (*Commands).SetPolicy),
		answer(open, api.GetConfig, (*Commands).Configuration),
		answer(open, api.GetConfigText, (*Commands).ConfigurationText),
		answer(open, api.ChangeConfig, (*Commands).ChangeConfiguration),
		answer(open, api.GetDNS, (*Commands).DNS),
		answer(open, api.SetDNS, (*Commands).SetDNS),
		answer(open, api.RemoveDNS, (*Commands).RemoveDNS),
		answer(open, api.ChangeMember, (*Commands).Change),
		answer(open, api.GetRecovery, (*Commands).Recovery),
		answer(open, api.ConfirmRecovery, (*Commands).ConfirmRecovery),
		answer(open, api.FollowRecovery, (*Commands).FollowRecovery),
		answer(open, api.ApproveNode, (*Commands).Approve),
		answer(open, api.Revoke, (*Commands).Revoke),
		answer(open, api.GetRollout, (*Commands).Rollout),
		api.Patiently(answer(open, api.ChangeRollout, (*Commands).ChangeRollout)),
		answer(open, api.GetSnapshots, (*Commands).Snapshots),
		answer(open, api.TakeSnapshot, (*Commands).TakeSnapshot),
		answer(open, api.GetSnapshotKey, (*Commands).SnapshotKey),
		answer(open, api.GetRecoveryKey, (*Commands).RecoveryKey),
		answer(open, api.RemoveSnapshot, (*Commands).RemoveSnapshot),
		answer(open, api.GetRestore, (*Commands).Restoring),
		api.Patiently(answer(open, api.RestoreSnapshot, (*Commands).RestoreSnapshot)),
		answer(open, api.GetToken, (*Commands).Token),
		answer(open, api.RotateToken, (*Commands).RotateToken),
		answer(open, api.GetKubeconfig, (*Commands).Kubeconfig),
		answer(open, api.Certify, (*Commands).Certify),
		answer(open, api.GetOperators, (*Commands).Operators),
		answer(open, api.AddOperator, (*Commands).AddOperator),
		answer(open, api.RemoveOperator, (*Commands).RemoveOperator),
	}
}

func answer[Asked, Answered any](
	open func() (*Commands, error), e api.Endpoint[Asked, Answered],
	do func(*Commands, context.Context, Asked) (Answered, error),
) api.Handler {
	return api.Handle(e, func(ctx context.Context, asked Asked) (none Answered, err error) {
		o, err := open()
		if err != nil {
			return none, err
		}
		return do(o, ctx, asked)
	})
}

// ErrNoSite answers what only a member can say.
var ErrNoSite = errors.New("this node belongs to no site yet; `muster why` says what it waits for")

// master returns the site if this node may do what only masters may.
func (o *Commands) master(what string) (*site.Snapshot, error) {
	s, err := o.Now()
	if err != nil {
		return nil, err
	}
	if !s.Founded() {
		return nil, ErrNoSite
	}
	if role := s.State.Roles[s.Self]; !role.IsMaster() {
		return nil, fmt.Errorf("%w: %s: only a master may, this node is a %s; ask one of the masters %s",
			api.ErrRefused, what, cmp.Or(string(role), "node without a role"), kubernetes.MasterNames(s.State, o.name))
	}
	return s, nil
}

func (o *Commands) name(id roles.NodeID) string { return site.NameOf(id, o.Name) }

// propose makes an operator's decision.
func (o *Commands) propose(ctx context.Context, txn decisions.Txn) error {
	_, err := o.Ledger.Propose(ctx, txn)
	if errors.Is(err, ledger.ErrConflict) {
		return fmt.Errorf("something else was decided at the same moment, try again: %w", err)
	}
	return undecided(err)
}

// commit decides a record, if nobody else has since it was read.
func commit[T any](ctx context.Context, o *Commands, key string, record roles.Record[T]) error {
	value, err := record.Encode()
	if err != nil {
		return err
	}
	return o.propose(ctx, decisions.Txn{}.If(key, record.Index).Set(key, value))
}

// undecided gives the ledger's errors the caller's exit code, and says what to do.
func undecided(err error) error {
	switch {
	case errors.Is(err, ledger.ErrRefused):
		return &api.ExitError{Code: api.ExitRefused, Err: err}
	case errors.Is(err, ledger.ErrNoQuorum):
		return fmt.Errorf("%w; it may still be decided: look at `muster ledger get` before you ask again", err)
	}
	return err
}
