package kubernetes

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// specInput is all that a node's K3s depends on.
type specInput struct {
	self   roles.NodeID
	state  roles.State
	config *config.Config
	// nodeIP is the address that Kubernetes knows this node by.
	nodeIP netip.Addr
	// lanLink has that address when Kubernetes is off the mesh: flannel would take the one of
	// the default route.
	lanLink string
	// lans are the networks where Kubernetes finds the nodes when it is off the mesh.
	lans []netip.Prefix
	// serverToken and agentToken are empty while they are not sealed to this node.
	serverToken, agentToken string
	// serverURL is the URL of another master that serves, or empty.
	serverURL string
	// running is set while K3s runs here, and hasDatastore if this node's disk holds a server's datastore.
	running, hasDatastore bool
	// vip is the API server's address beside the masters' own, the zero one for none.
	vip netip.Addr
	// coordinator is empty while none is elected.
	coordinator roles.NodeID
}

// spec returns the spec of K3s on this node, or the reason why it is not known yet.
func (s specInput) spec() (k3s.Spec, condition.Condition) {
	role := s.state.Roles[s.self]
	settings := s.config.K3s
	if role == roles.Worker {
		settings = s.config.K3sAgent
	}
	spec := k3s.Spec{
		Role: k3s.Server, NodeName: s.state.Names[s.self], NodeIP: s.nodeIP,
		AgentToken: s.agentToken, Args: settings.Args, Env: settings.Env,
		ReplaceArgs: settings.ReplaceArgs, NoProxy: s.noProxy(), CABundleHash: strings.Join(s.config.CACerts, "\n"),
	}
	if s.state.Epoch != nil {
		spec.CAHash = s.state.Epoch.CAHash
	}
	spec.LANInterface = s.lanLink
	if s.config.UsesMesh() {
		spec.FlannelInterface = vpn.InterfaceName
	}
	if s.agentToken == "" {
		return spec, s.tokenPending(k3s.Agent)
	}
	if role == roles.Worker {
		spec.Role, spec.ServerURL = k3s.Agent, s.serverURL
		if s.serverURL == "" {
			return spec, s.apiServerPending()
		}
		return spec, condition.Condition{}
	}
	if s.serverToken == "" {
		return spec, s.tokenPending(k3s.Server)
	}
	spec.ServerToken = s.serverToken
	if s.vip.IsValid() {
		spec.TLSSANs = append(spec.TLSSANs, s.vip.String())
	}
	spec.EmbeddedRegistry = s.config.K3s.EmbeddedRegistry
	return spec, s.configureDatastore(&spec, role)
}

func (s specInput) tokenPending(role k3s.Role) condition.Condition {
	return condition.K3sTokenPending.New("token", role, "coordinator", cmp.Or(s.coordinator, "none"))
}

func (s specInput) apiServerPending() condition.Condition {
	return condition.APIServerPending.New("masters", condition.IDs(s.state.Masters()))
}

// noProxy are the networks and domains of the site, which no proxy knows.
func (s specInput) noProxy() []string {
	policy := s.state.Policy
	networks := append(slices.Clone(s.lans), policy.Pods, policy.Services)
	if s.config.UsesMesh() {
		networks = append(networks, policy.Range)
	}
	if s.vip.IsValid() {
		networks = append(networks, netip.PrefixFrom(s.vip, s.vip.BitLen()))
	}
	slices.SortFunc(networks, netip.Prefix.Compare)
	all := []string{".svc", ".cluster.local"}
	for _, n := range slices.Compact(networks) {
		if n.IsValid() {
			all = append(all, n.String())
		}
	}
	return all
}

// configureDatastore makes a master found the cluster, join it, or go on from what its
// disk holds. cluster-init stands in the configuration until the cluster's CA is
// committed and never again: a server that founds twice is a second cluster
// (history S12).
func (s specInput) configureDatastore(spec *k3s.Spec, role roles.Role) condition.Condition {
	if reason := s.datastoreMismatch(); !reason.IsZero() {
		return reason
	}
	spec.DatastoreEndpoint = s.config.P2P.Auto.HA.ExternalDB.Reveal()
	isInit := s.state.Epoch != nil && s.state.Epoch.Init == s.self
	// A server with nobody to join and nothing on disk makes a new cluster.
	hasData := s.running || (spec.CAHash != "" && s.hasDatastore)
	switch {
	case spec.DatastoreEndpoint != "":
		// The datastore is what the servers share; none of them joins another.
	case s.state.Restore.InProgress():
		// This is the master whose snapshot takes the datastore's place: the others stand still (roles.CanStart).
	case role == roles.Master && (spec.CAHash == "" || hasData):
		// The only master keeps its data in SQLite and has nobody to join, until the site wants more of them.
		spec.MigrateToEtcd = spec.CAHash != "" && s.state.IsMigratingToEtcd()
	case role == roles.Master:
		return condition.DatastoreMissing.New()
	case isInit && spec.CAHash == "":
		spec.ClusterInit = true
	case s.serverURL != "":
		spec.ServerURL = s.serverURL
	case hasData:
		// Nobody to name: after a power failure of the whole site the servers
		// find each other by what etcd has on disk.
	default:
		return s.apiServerPending()
	}
	return condition.Condition{}
}

// datastoreMismatch refuses to start a server on another datastore than the
// site's: it would be a cluster of its own. The policy names the datastore
// without its credentials, which every master has in its own configuration.
func (s specInput) datastoreMismatch() condition.Condition {
	own := s.state.Policy
	own.ExternalDB = s.config.P2P.Auto.HA.ExternalDB.Reveal()
	drift := own.Drift(s.state.Policy)
	if len(drift) == 0 {
		return condition.Condition{}
	}
	return condition.DatastoreMismatch.New("difference", drift)
}
