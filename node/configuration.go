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

// openConfiguration makes those who know this machine's configuration beyond what the agent has read.
func (a *Agent) openConfiguration() {
	a.keeper = a.opts.Configuration
	if a.keeper == nil {
		a.keeper = trial.New(a.path("configuration"), a.opts.RunDir, host.Uptime)
	}
	a.reader = &trial.Planner{
		Store: a.keeper, Current: a.opts.Config, Load: a.opts.Load, Verify: a.opts.Accepts, HostOS: a.image == nil,
		Preflight: a.objection, MatchesPolicy: func(c *config.Config) bool {
			policy := a.decided().Policy
			return len(wantedOf(c, policy).Drift(policy)) == 0
		},
	}
	if a.image != nil {
		a.reader.Dir = a.opts.OEMDir + "/"
	}
	if a.reader.Load == nil {
		a.reader.Load = func(context.Context, map[string][]byte) (*config.Config, error) { return a.opts.Config, nil }
	}
	if a.reader.Verify == nil {
		a.reader.Verify = func(trial.Document) error { return nil }
	}
}

// objection says what of a configuration cannot work on this machine, "" if nothing.
func (a *Agent) objection(ctx context.Context, c *config.Config, master bool) string {
	cards := a.position.Cards()
	cards.LAN = c.P2P.LAN
	if why, err := cards.Missing(); err == nil && why != "" {
		return why
	}
	role, args := k3s.Agent, c.K3sAgent.Args
	if master {
		role, args = k3s.Server, c.K3s.Args
	}
	if said := k3s.RefusedIn(ctx, "", role, args); said != "" {
		return "the K3s of this machine refuses its arguments: " + sanitize.Line(said)
	}
	return ""
}

// paths tells of each member that gossip sees whether packets reach it.
func (v *view) paths() map[string]bool {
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
	for _, row := range v.rows() {
		if _, sees := all[row.ID]; sees {
			all[row.ID] = row.Path != api.PathNone
		}
	}
	return all
}

// reached are members that have a path to this machine.
func (v *view) reached() (all []string) {
	for id, path := range v.paths() {
		if path {
			all = append(all, id)
		}
	}
	return all
}
