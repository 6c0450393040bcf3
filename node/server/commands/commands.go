package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/failover"
	"github.com/muster-edge/muster/node/controller/imagesource"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/merge"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Commands are the API operations of a site member. Each exported method serves one endpoint: see [Handlers].
type Commands struct {
	controller.Agent

	Ledger Ledger
	Watch  controller.SnapshotSource
	// StartedAt is when this node joined the site or last started.
	StartedAt time.Time
	Secrets   *member.Secrets
	Tokens    *network.TokenStore
	Cluster   Cluster
	Distro    Distro
	StateDir  string
	// Fencer declares nodes out of service.
	Fencer failover.Fencer
	// Discovery returns the addresses of nodes, as HOST:PORT, and the label under which they announce themselves.
	Discovery interface {
		KnownAddrs() map[peer.ID][]string
		MDNSLabel() string
	}
	// Pending lists the machines that have tried to join through this node.
	Pending *p2p.PendingList
	// Relays are the specs of this node's relays.
	Relays []string
	// Sites returns the other discovered sites that have this token.
	Sites interface {
		Conflicting() []merge.ConflictingSite
	}
	// FetchImage downloads and stages the image at source. rate limits the download in bytes per second; 0 is no limit.
	FetchImage func(ctx context.Context, source string, rate int64) (rollout.Image, error)
	// Images describes an image without downloading it.
	Images interface {
		Resolve(ctx context.Context, reference string) (rollout.Image, error)
	}
	// Tags resolves the tag that the site follows.
	Tags imagesource.Registry
	// EmbeddedRegistry is k3s.embedded_registry, which all masters share.
	EmbeddedRegistry bool
	// IsAPIMeshOnly means that no host on the LAN can reach the Kubernetes API, not even another node.
	IsAPIMeshOnly bool
	// ConfigReader plans a change to this machine's configuration.
	ConfigReader *trial.Planner
	// Generation moves this node to a recovered ledger.
	Generation *recovery.Follower
	Recoverer  Recoverer
	// Witness accepts a new address for the site's witness while there is no quorum.
	Witness interface {
		Move(ctx context.Context, s *site.Snapshot, line string) error
	}
}

// Recoverer recovers a site that has lost its masters, from this node and a backup that it holds.
type Recoverer interface {
	RecoverFrom(context.Context, api.RecoveryRequest, *recovery.Backup) (api.RecoveryPlan, error)
}

// Ledger is the part of *ledger.Ledger that commands use.
type Ledger interface {
	merge.MergerLedger
	Status() ledger.Status
	Site() ledger.Site
	RequestMerge(ctx context.Context, via peer.ID, req bool) error
	Sync(ctx context.Context) error
	Confirm(ctx context.Context, signature []byte) error
}

// Handlers returns the API handlers of a site member. Each request calls open, which fails if the commands are
// unavailable.
func Handlers(open func() (*Commands, error)) []api.Handler {
	return []api.Handler{
		handle(open, api.GetSite, (*Commands).Site),
		handle(open, api.MergeSite, (*Commands).Merge),
		handle(open, api.GetLedger, (*Commands).LedgerEntries),
		handle(open, api.GetPolicy, (*Commands).Policy),
		handle(open, api.GetConfig, (*Commands).Configuration),
		handle(open, api.GetConfigText, (*Commands).ConfigurationText),
		handle(open, api.ChangeConfig, (*Commands).ChangeConfiguration),
		handle(open, api.SetFleet, (*Commands).SetFleet),
		handle(open, api.GetDNS, (*Commands).DNS),
		handle(open, api.SetDNS, (*Commands).SetDNS),
		handle(open, api.RemoveDNS, (*Commands).RemoveDNS),
		handle(open, api.ChangeMember, (*Commands).ChangeMember),
		handle(open, api.GetRecovery, (*Commands).Recovery),
		handle(open, api.ConfirmRecovery, (*Commands).ConfirmRecovery),
		handle(open, api.FollowRecovery, (*Commands).FollowRecovery),
		handle(open, api.ApproveNode, (*Commands).Approve),
		handle(open, api.SetOutOfService, (*Commands).SetOutOfService),
		handle(open, api.Revoke, (*Commands).Revoke),
		handle(open, api.GetRollout, (*Commands).Rollout),
		api.WithoutTimeout(handle(open, api.ChangeRollout, (*Commands).ChangeRollout)),
		handle(open, api.GetSnapshots, (*Commands).Snapshots),
		handle(open, api.TakeSnapshot, (*Commands).TakeSnapshot),
		api.WithoutTimeout(handle(open, api.ExportSnapshot, (*Commands).ExportSnapshot)),
		api.WithoutTimeout(handle(open, api.ImportSnapshot, (*Commands).ImportSnapshot)),
		handle(open, api.GetSnapshotKey, (*Commands).SnapshotKey),
		handle(open, api.GetRecoveryKey, (*Commands).RecoveryKey),
		handle(open, api.RemoveSnapshot, (*Commands).RemoveSnapshot),
		handle(open, api.GetRestore, (*Commands).RestoreStatus),
		api.WithoutTimeout(handle(open, api.RestoreSnapshot, (*Commands).RestoreSnapshot)),
		handle(open, api.GetToken, (*Commands).Token),
		handle(open, api.RotateToken, (*Commands).RotateToken),
		handle(open, api.RotateTokenOnce, (*Commands).RotateTokenOnce),
		handle(open, api.GetKubeconfig, (*Commands).Kubeconfig),
		handle(open, api.IssueCertificate, (*Commands).IssueCertificate),
		handle(open, api.GetUsers, (*Commands).Users),
		handle(open, api.AddUser, (*Commands).AddUser),
		handle(open, api.RemoveUser, (*Commands).RemoveUser),
	}
}

func handle[Req, Resp any](
	open func() (*Commands, error), e api.Endpoint[Req, Resp],
	do func(*Commands, context.Context, Req) (Resp, error),
) api.Handler {
	return api.Handle(e, func(ctx context.Context, req Req) (none Resp, err error) {
		c, err := open()
		if err != nil {
			return none, err
		}
		return do(c, ctx, req)
	})
}

// ErrNoSite is returned for requests that require site membership.
var ErrNoSite = errors.New("this node has not joined a site yet; run `muster why` for details")

// requireMaster returns the current snapshot, or an error if this node is not a master.
func (c *Commands) requireMaster(action string) (*site.Snapshot, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return nil, err
	}
	if !s.IsFounded() {
		return nil, ErrNoSite
	}
	if role := s.State.Roles[s.Self]; !role.IsMaster() {
		return nil, fmt.Errorf("%w: only a master can %s, and this is a %s. Run the command on a master (%s)",
			api.ErrRefused, action, cmp.Or(string(role), "node without a role"), c.masterNames(s.State))
	}
	return s, nil
}

func (c *Commands) peerName(id peer.ID) string { return c.NodeName(site.NodeID(id)) }

// propose commits a user's transaction, and adds a remedy to any error.
func (c *Commands) propose(ctx context.Context, txn decisions.Txn) error {
	_, err := c.Ledger.Propose(ctx, txn)
	if errors.Is(err, ledger.ErrConflict) {
		return fmt.Errorf("conflict with a concurrent change (%w); try again", err)
	}
	return wrapLedgerError(err)
}

// commit writes a record unless it has changed since it was read.
func commit[T any](ctx context.Context, c *Commands, key string, record roles.Record[T]) error {
	txn, err := withRecord(decisions.Txn{}, key, record)
	if err != nil {
		return err
	}
	return c.propose(ctx, txn)
}

// wrapLedgerError adds an exit code or a remedy to a ledger error.
func wrapLedgerError(err error) error {
	switch {
	case errors.Is(err, ledger.ErrRefused):
		return &api.ExitError{Code: api.ExitRefused, Err: err}
	case errors.Is(err, ledger.ErrNoQuorum):
		return fmt.Errorf("%w. The change may still be committed; check `muster site ledger` before you retry", err)
	}
	return err
}

// requestedBy returns the reason for the event that records a user's request.
func requestedBy(ctx context.Context) string { return "requested by " + api.CallerOf(ctx).Name }

// masterNames lists the masters for an error message.
func (c *Commands) masterNames(state roles.State) string {
	return cmp.Or(strings.Join(roles.SortedNames(state.Masters(), c.NodeName), ", "), "none is known")
}
