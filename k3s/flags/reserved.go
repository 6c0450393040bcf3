package flags

// EtcdHint says how to get K3s's embedded etcd.
const EtcdHint = "for etcd, set p2p.network_token and p2p.masters: 3, or for one machine, a token, " +
	"p2p.masters: 1, p2p.minimum_nodes: 1 and p2p.auto.ha.enable: true"

// Reasons why a K3s flag or variable is reserved. Each follows "is reserved and must be removed: ", and names what
// achieves the flag's purpose.
const (
	reasonServer = "Muster chooses the server that a node joins; give all machines the same p2p.network_token (for a " +
		"cluster that Muster did not create, see docs/reference/kairos.md)"
	reasonToken   = "Muster generates K3s's tokens; give all machines the same p2p.network_token, from `muster token generate`"
	reasonAddress = "Kubernetes uses the mesh address or, with p2p.vpn.use: false, " +
		"the address of the interface in p2p.lan"
	reasonInterface = "p2p.vpn.use selects whether Kubernetes runs over the mesh, " +
		"and p2p.lan selects the interface otherwise"
	reasonExternalAddress = "the mesh connects nodes across NAT; for clients, add a public address with --tls-san, or set kubevip.eip"
	reasonVPN             = "the mesh is the nodes' VPN; give all machines the same p2p.network_token"
	reasonName            = "the site keeps node names unique; set hostname, or name the machine in nodes"
	reasonInit            = "Muster chooses the node that initialises the cluster; " + EtcdHint
	reasonReset           = "it would run at every start; use `muster snapshot restore` or `muster site recover`"
	reasonConfig          = "Muster needs K3s's files at their default paths; put /etc/rancher/k3s/config.yaml in write_files"
	reasonKubeconfig      = "Muster reads /etc/rancher/k3s/k3s.yaml; for a copy, run `muster kubeconfig`"
	reasonRootless        = "K3s must run as root; to confine pods, set k3s.pod_security: baseline"
	reasonDataDir         = "K3s data must be in /var/lib/rancher; put volumes on a second disk with data_disk.path, or " +
		"mount a disk there (see VOLUMES in docs/guides/install.md)"
	reasonDatastore = "set the datastore with p2p.auto.ha.external_db"
	reasonAPI       = "nodes expect each other's API server on port 6443 of the node's address; close it to the LAN with " +
		"p2p.private_api, or add an address with kubevip.eip"
	reasonRegistry = "it must be the same on all servers, so set k3s.embedded_registry instead"
	reasonNode     = "a node that does not register cannot become Ready; to keep workloads off the masters, use " +
		"--node-taint=CriticalAddonsOnly=true:NoExecute"
	reasonControlPlane = "every master runs the whole control plane; for a machine without it, set p2p.role: worker"
)

// Reserved maps the long and short flags that Muster sets or depends on to the reason. Overriding one could make a node
// join another cluster, join under another name or twice, or hide its API server from other nodes.
var Reserved = map[string]string{
	"server": reasonServer, "s": reasonServer,
	"token": reasonToken, "t": reasonToken, "token-file": reasonToken, "agent-token": reasonToken, "agent-token-file": reasonToken,
	"cluster-secret": reasonToken,
	"node-ip":        reasonAddress, "i": reasonAddress, "node-external-ip": reasonExternalAddress, "advertise-address": reasonAddress,
	"flannel-iface": reasonInterface, "vpn-auth": reasonVPN, "vpn-auth-file": reasonVPN,
	"node-name": reasonName, "with-node-id": reasonName,
	"cluster-init": reasonInit, "cluster-reset": reasonReset, "cluster-reset-restore-path": reasonReset,
	"config": reasonConfig, "c": reasonConfig, "data-dir": reasonDataDir, "d": reasonDataDir,
	"write-kubeconfig": reasonKubeconfig, "o": reasonKubeconfig,
	"rootless":           reasonRootless,
	"datastore-endpoint": reasonDatastore,
	"bind-address":       reasonAPI, "https-listen-port": reasonAPI, "advertise-port": reasonAPI, "supervisor-port": reasonAPI,
	"disable-agent": reasonNode, "disable-apiserver": reasonControlPlane, "disable-etcd": reasonControlPlane,
	"disable-controller-manager": reasonControlPlane, "disable-scheduler": reasonControlPlane, "embedded-registry": reasonRegistry,
}

// ReservedEnv lists the environment variables that are equivalent to reserved flags.
var ReservedEnv = map[string]string{
	"K3S_URL": reasonServer, "K3S_CLUSTER_SECRET": reasonToken,
	"K3S_TOKEN": reasonToken, "K3S_TOKEN_FILE": reasonToken, "K3S_AGENT_TOKEN": reasonToken, "K3S_AGENT_TOKEN_FILE": reasonToken,
	"K3S_NODE_NAME": reasonName, "K3S_CLUSTER_INIT": reasonInit, "K3S_CLUSTER_RESET": reasonReset,
	"K3S_CONFIG_FILE": reasonConfig, "K3S_DATA_DIR": reasonDataDir, "K3S_KUBECONFIG_OUTPUT": reasonKubeconfig, "K3S_ROOTLESS": reasonRootless,
	"K3S_DATASTORE_ENDPOINT": reasonDatastore, "K3S_VPN_AUTH": reasonVPN, "K3S_VPN_AUTH_FILE": reasonVPN,
	"K3S_SUPERVISOR_PORT": reasonAPI,
}
