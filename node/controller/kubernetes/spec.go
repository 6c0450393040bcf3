package kubernetes

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// specInput holds all inputs of a node's K3s spec.
type specInput struct {
	self   roles.NodeID
	state  roles.State
	config *config.Config
	// nodeIP is this node's address in Kubernetes.
	nodeIP netip.Addr
	// lanLink is the interface with that address if Kubernetes is off the mesh. Flannel would otherwise use the default
	// route's.
	lanLink string
	// lans are the networks of the nodes if Kubernetes is off the mesh.
	lans []netip.Prefix
	// serverToken and agentToken are empty while this node cannot decrypt them.
	serverToken, agentToken string
	// serverURL is the URL of another master that serves, or empty.
	serverURL string
	// running is set while K3s runs here, and hasDatastore if this node's disk holds a server's datastore.
	running, hasDatastore bool
	// vip is the site's virtual IP, or the zero value if there is none.
	vip netip.Addr
	// filesDigest becomes [k3s.Spec.FilesDigest].
	filesDigest string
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
		AgentToken: s.agentToken, Args: slices.Clone(settings.Args), Env: settings.Env,
		NoProxy: s.noProxy(), CABundleHash: strings.Join(s.config.CACerts, "\n"),
		FilesDigest: s.filesDigest, PodSecurity: s.config.K3s.HasPodSecurity(),
	}
	for _, label := range s.state.Row(s.self).Labels {
		spec.Args = append(spec.Args, "--node-label="+label)
	}
	for _, taint := range s.state.Row(s.self).Taints {
		spec.Args = append(spec.Args, "--node-taint="+taint)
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

// noProxy returns the site's internal networks and domains, which must bypass a proxy.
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

// configureDatastore makes a master initialise the cluster, join it, or resume from its local data. cluster-init is set
// only until the cluster's CA is committed, because a server that initialises again creates a second cluster.
func (s specInput) configureDatastore(spec *k3s.Spec, role roles.Role) condition.Condition {
	if reason := s.datastoreMismatch(); !reason.IsZero() {
		return reason
	}
	spec.DatastoreEndpoint = s.config.P2P.Auto.HA.ExternalDB.Reveal()
	isInit := s.state.Epoch != nil && s.state.Epoch.Init == s.self
	// A server with no peer to join and no local data would create a new cluster.
	hasData := s.running || (spec.CAHash != "" && s.hasDatastore)
	switch {
	case spec.DatastoreEndpoint != "":
		// The servers share the external datastore, so none joins another.
	case s.state.Restore.InProgress():
		// This master is restoring its snapshot, and the others are stopped (see roles.CanStart).
	case role == roles.Master:
		// A single master uses SQLite and has no peer to join, until the site needs more masters.
		spec.MigrateToEtcd = spec.CAHash != "" && s.state.IsMigratingToEtcd()
	case isInit && spec.CAHash == "":
		spec.ClusterInit = true
	case s.serverURL != "":
		spec.ServerURL = s.serverURL
	case hasData:
		// No server is up, as after a site-wide power failure. The servers find each other through etcd's data on disk.
	case len(s.state.Masters()) == 1 && spec.CAHash != "":
		// There is nobody to wait for. The driver reports the loss, and does not start K3s.
	default:
		return s.apiServerPending()
	}
	return condition.Condition{}
}

// datastoreMismatch prevents a server from starting on a datastore other than the site's, which would be a separate
// cluster. The policy names the datastore without its credentials, which every master has in its own configuration.
func (s specInput) datastoreMismatch() condition.Condition {
	own := s.state.Policy
	own.ExternalDB = s.config.P2P.Auto.HA.ExternalDB.Reveal()
	drift := own.Drift(s.state.Policy)
	if len(drift) == 0 {
		return condition.Condition{}
	}
	return condition.DatastoreMismatch.New("difference", drift)
}
