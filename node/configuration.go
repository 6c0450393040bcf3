package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/configuration"
	"github.com/muster-edge/muster/p2p/membership"
)

// initConfiguration creates the configuration store and the planner for configuration changes.
func (a *Agent) initConfiguration() {
	a.configStore = a.opts.ConfigStore
	if a.configStore == nil {
		a.configStore = trial.New(a.path("configuration"), a.opts.RunDir, host.Uptime)
	}
	a.configReader = &trial.Planner{
		Node: configNode{a}, Store: a.configStore, Current: a.opts.Config, HostOS: a.bootAssessor == nil,
	}
	if a.bootAssessor != nil {
		a.configReader.Dir = a.opts.OEMDir + "/"
	}
}

// managedFiles returns nil on a package installation, whose files belong to the machine's owner.
func (a *Agent) managedFiles() configuration.Files {
	if a.bootAssessor == nil {
		return nil
	}
	return a.opts.Files
}

// k3sFilesDigest identifies the files that the configuration writes and that K3s reads at startup.
func (a *Agent) k3sFilesDigest() string {
	if a.managedFiles() == nil {
		return ""
	}
	return a.opts.Config.Stages().K3sStartupDigest()
}

// syncFiles applies the users and the files of K3s, before the agent starts or restarts K3s. It returns an error only
// if the configuration was rolled back, so that the agent starts again with the previous one.
func (a *Agent) syncFiles(ctx context.Context) error {
	if a.managedFiles() == nil {
		return nil
	}
	// Stage initramfs has tried this already, but the boot continues after its errors. An image must not pass its health
	// check with the manifests of the previous one.
	a.stages.requireManifests(steps.Runner{}.CopyImageManifests)
	rolledBack, err := a.managedFiles().Sync(ctx)
	if rolledBack {
		return fmt.Errorf("the new configuration was rolled back: %w", err)
	}
	if err != nil { // the configuration controller reports the files
		a.log.Warn("cannot update the users or the K3s configuration files", "error", err)
	}
	return nil
}

// configNode implements [trial.Node].
type configNode struct{ agent *Agent }

func (n configNode) Load(ctx context.Context, overlay map[string][]byte) (*config.Config, error) {
	if n.agent.opts.Load == nil {
		return n.agent.opts.Config, nil
	}
	return n.agent.opts.Load(ctx, overlay)
}

func (n configNode) Preflight(ctx context.Context, c *config.Config, master bool) error {
	interfaces := n.agent.localAddrs.Interfaces()
	interfaces.LAN = c.P2P.LAN
	if lan, err := interfaces.CheckLAN(); err == nil && !lan.IsZero() {
		return errors.New(lan.String())
	}
	role, args := k3s.Agent, c.K3sAgent.Args
	if master {
		role, args = k3s.Server, c.K3s.Args
	}
	if err := k3s.CheckArgs(ctx, "", role, args); err != nil {
		return fmt.Errorf("the installed K3s rejects its arguments: %s", sanitize.Line(err.Error()))
	}
	return nil
}

// peerReachability reports for each live member whether packets reach it. It omits those with an idle path, for
// which that is unknown.
func (v *statusView) peerReachability() map[string]bool {
	all := map[string]bool{}
	gossip := v.gossip.Load()
	if gossip == nil {
		return all
	}
	for _, m := range gossip.Members() {
		if m.Status == membership.Alive && m.ID != v.self {
			all[m.ID.String()] = false
		}
	}
	for _, row := range v.nodes() {
		if row.Path == api.PathIdle {
			delete(all, row.ID)
		} else if _, alive := all[row.ID]; alive {
			all[row.ID] = row.Path != api.PathNone
		}
	}
	return all
}

// reachablePeers returns the members that have a network path to this machine.
func (v *statusView) reachablePeers() (all []string) {
	for id, path := range v.peerReachability() {
		if path {
			all = append(all, id)
		}
	}
	return all
}

// ReachablePeers implements [configuration.Node].
func (m *siteMember) ReachablePeers() []string { return m.agent.view.reachablePeers() }

// FindRouter implements [configuration.Node].
func (m *siteMember) FindRouter(ctx context.Context) string {
	return string(m.agent.routerMonitor.Find(ctx))
}

// ProbeDNS implements [configuration.Node].
func (m *siteMember) ProbeDNS(ctx context.Context) bool { return m.agent.resolverMonitor.Probe(ctx) }
