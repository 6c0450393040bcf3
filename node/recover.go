package node

import (
	"context"
	"fmt"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/kubernetes"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// recoverTimeout limits a confirmed recovery, during which the ledger is closed.
const recoverTimeout = 2 * time.Minute

// recoverLedger plans a recovery, and executes the plan if the request confirms it.
func (s *siteState) recoverLedger(ctx context.Context, req api.RecoveryRequest) (api.RecoveryPlan, error) {
	return s.RecoverFrom(ctx, req, nil)
}

// RecoverFrom is like recoverLedger, but restores the cluster from a local backup unless backup is nil.
func (s *siteState) RecoverFrom(
	ctx context.Context, req api.RecoveryRequest, backup *recovery.Backup,
) (api.RecoveryPlan, error) {
	m, err := s.asMember()
	if err == nil && !m.isFounded() {
		err = commands.ErrNoSite
	}
	if err != nil {
		return api.RecoveryPlan{}, fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	plan, order, err := m.planRecovery(ctx, req, backup)
	if err != nil || len(plan.Blockers) > 0 || !req.Confirm {
		return plan, err
	}
	// Continue even if the client disconnects, because a partial recovery is worse than none.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recoverTimeout)
	defer cancel()
	var next ledger.Site
	err = m.Reopen(ctx, func(cfg ledger.Config) (err error) {
		next, err = ledger.Recover(cfg, order)
		return err
	})
	if err != nil {
		return plan, err
	}
	plan.Done, plan.Generation = true, generations.Format(next.Generation)
	plan.Statement = generations.Statement{Site: next, Node: string(m.self())}.String()
	m.agent.log.Warn("ledger recovered", "site", next.ID, "reason", "requested by a user on this node")
	m.agent.events.add("recovery", "ledger generation "+plan.Generation+" started on this node",
		fmt.Sprintf("from ledger index %d; masters lost: %d", plan.Index, len(plan.LostMasters)))
	return plan, nil
}

// connectAllTimeout is how long a survey waits for members that are not neighbours.
const connectAllTimeout = 20 * time.Second // one dial through a router, and another through a relay

// connectAll dials the other members of the ring, and waits until they are connected or connectAllTimeout
// expires.
func (m *siteMember) connectAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, connectAllTimeout)
	defer cancel()
	for {
		changed := m.agent.host.Changed()
		missing := false
		for _, id := range m.members.Others() {
			if m.members.Topology().SharesRing(id) && !m.agent.host.IsConnected(id) {
				m.agent.discovery.RequestConnNow(id)
				missing = true // gossip may know no peers if all masters are lost
			}
		}
		if !missing {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// planRecovery surveys the ledgers of all reachable members, and builds the recovery plan.
func (m *siteMember) planRecovery(
	ctx context.Context, req api.RecoveryRequest, backup *recovery.Backup,
) (api.RecoveryPlan, ledger.RecoveryOptions, error) {
	a := m.agent
	m.connectAll(ctx)
	in := recovery.Input{
		Self: a.identity.ID(), Status: m.ledger.Status(), Survey: m.ledger.Survey(ctx), LoseNewer: req.LoseNewer,
		Own: m.ledger.View(), Serving: a.cluster.IsServing(ctx), EtcdVoters: site.CountEtcdVoters(m.k3s.Etcd.Members()),
		KnownCA: k3s.KnownCAHash(), HasDatastore: k3s.HasDatastore(),
		DatastoreCorrupt: a.distro.State().Datastore.Corruption != nil, Facts: map[peer.ID]site.Facts{}, Name: a.nameOf,
		Backup: backup, LastInSync: kubernetes.EtcdLastInSync(a.opts.StateDir),
	}
	for _, f := range a.facts.All() {
		if facts, ok := a.factCache.Get(f.ID); ok && f.ID != in.Self {
			in.Facts[f.ID] = facts
		}
	}
	source := in.Source()
	var err error
	if source == in.Self {
		in.From, err = m.ledger.Snapshot()
	} else {
		in.From, err = ledger.FetchSnapshot(ctx, a.host, source, m.ledger.Site())
	}
	if err != nil {
		return api.RecoveryPlan{}, ledger.RecoveryOptions{}, fmt.Errorf("recover the ledger: %w", err)
	}
	if in.State, err = roles.ReadState(in.From.View()); err != nil {
		return api.RecoveryPlan{}, ledger.RecoveryOptions{}, fmt.Errorf("recover the ledger: %w", err)
	}
	// After ctx is cancelled, all peers appear unreachable, so nothing would block the recovery.
	if err := ctx.Err(); err != nil {
		return api.RecoveryPlan{}, ledger.RecoveryOptions{}, fmt.Errorf("recover the ledger: %w", err)
	}
	plan := in.Plan()
	order, err := in.Order(plan)
	return plan, order, err
}
