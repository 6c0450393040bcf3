package node

import (
	"context"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/p2p/membership"
)

// initConfiguration makes those who know this machine's configuration beyond what the agent has read.
func (a *Agent) initConfiguration() {
	a.configStore = a.opts.ConfigStore
	if a.configStore == nil {
		a.configStore = trial.New(a.path("configuration"), a.opts.RunDir, host.Uptime)
	}
	a.configReader = &trial.Planner{
		Store: a.configStore, Current: a.opts.Config, Load: a.opts.Load, Verify: a.opts.VerifyConfig, HostOS: a.bootAssessor == nil,
		Preflight: a.checkConfig, MatchesPolicy: func(c *config.Config) bool {
			policy := a.LedgerState().Policy
			return len(desiredPolicy(c, policy).Drift(policy)) == 0
		},
	}
	if a.bootAssessor != nil {
		a.configReader.Dir = a.opts.OEMDir + "/"
	}
	if a.configReader.Load == nil {
		a.configReader.Load = func(context.Context, map[string][]byte) (*config.Config, error) { return a.opts.Config, nil }
	}
	if a.configReader.Verify == nil {
		a.configReader.Verify = func(trial.Document) error { return nil }
	}
}

// checkConfig says what of a configuration cannot work on this machine, "" if nothing.
func (a *Agent) checkConfig(ctx context.Context, c *config.Config, master bool) string {
	interfaces := a.localAddrs.Interfaces()
	interfaces.LAN = c.P2P.LAN
	if lan, err := interfaces.CheckLAN(); err == nil && !lan.IsZero() {
		return lan.String()
	}
	role, args := k3s.Agent, c.K3sAgent.Args
	if master {
		role, args = k3s.Server, c.K3s.Args
	}
	if err := k3s.CheckArgs(ctx, "", role, args); err != nil {
		return "the K3s of this machine refuses its arguments: " + sanitize.Line(err.Error())
	}
	return ""
}

// peerReachability tells of each member that gossip sees whether packets reach it.
func (v *statusView) peerReachability() map[string]bool {
	all := map[string]bool{}
	gossip := v.gossip()
	if gossip == nil {
		return all
	}
	for _, m := range gossip.Members() {
		if m.Status == membership.Alive && m.ID != v.self {
			all[m.ID.String()] = false
		}
	}
	for _, row := range v.nodes() {
		if _, alive := all[row.ID]; alive {
			all[row.ID] = row.Path != api.PathNone
		}
	}
	return all
}

// reachablePeers are members that have a path to this machine.
func (v *statusView) reachablePeers() (all []string) {
	for id, path := range v.peerReachability() {
		if path {
			all = append(all, id)
		}
	}
	return all
}
