package flags

// Reasons why a K3s flag or variable is reserved. Each follows "is reserved, leave it out: ".
const (
	reasonServer = "Muster chooses the server that a node joins (for a cluster that Muster did not " +
		"create, see docs/reference/kairos.md)"
	reasonToken   = "nodes join with p2p.network_token, and Muster keeps the K3s tokens in the site's ledger"
	reasonAddress = "Kubernetes uses the mesh address or, with p2p.vpn.use: false, " +
		"the address of the interface in p2p.lan"
	reasonInterface = "p2p.vpn.use selects whether Kubernetes runs over the mesh, " +
		"and p2p.lan selects the interface otherwise"
	reasonExternalAddress = "Muster assigns node addresses"
	reasonName            = "the node name is the hostname, which is unique in the site"
	reasonInit            = "Muster chooses the node that initialises the cluster, and does so only once"
	reasonFiles           = "Muster needs K3s's files at their default paths"
	reasonDataDir         = "K3s data must be in /var/lib/rancher; mount the disk there (see VOLUMES in " +
		"docs/guides/install.md)"
	reasonDatastore = "set the datastore with p2p.auto.ha.external_db"
	reasonAPI       = "nodes expect each other's API server at the address and port that Muster sets"
	reasonRegistry  = "it must be the same on all servers, so set k3s.embedded_registry instead"
	reasonNode      = "a node that does not register cannot become Ready"
)

// Reserved maps the long and short flags that Muster sets or depends on to the reason. Overriding one could make a node
// join another cluster, join under another name or twice, or hide its API server from other nodes.
var Reserved = map[string]string{
	"server": reasonServer, "s": reasonServer,
	"token": reasonToken, "t": reasonToken, "token-file": reasonToken, "agent-token": reasonToken, "agent-token-file": reasonToken,
	"cluster-secret": reasonToken,
	"node-ip":        reasonAddress, "i": reasonAddress, "node-external-ip": reasonExternalAddress, "advertise-address": reasonAddress,
	"flannel-iface": reasonInterface, "vpn-auth": reasonExternalAddress, "vpn-auth-file": reasonExternalAddress,
	"node-name": reasonName, "with-node-id": reasonName,
	"cluster-init": reasonInit, "cluster-reset": reasonInit, "cluster-reset-restore-path": reasonInit,
	"config": reasonFiles, "c": reasonFiles, "data-dir": reasonDataDir, "d": reasonDataDir,
	"write-kubeconfig": reasonFiles, "o": reasonFiles,
	"rootless":           reasonFiles,
	"datastore-endpoint": reasonDatastore,
	"bind-address":       reasonAPI, "https-listen-port": reasonAPI, "advertise-port": reasonAPI, "supervisor-port": reasonAPI,
	"disable-agent": reasonNode, "disable-apiserver": reasonAPI, "disable-etcd": reasonInit,
	"disable-controller-manager": reasonNode, "disable-scheduler": reasonNode, "embedded-registry": reasonRegistry,
}

// ReservedEnv lists the environment variables that are equivalent to reserved flags.
var ReservedEnv = map[string]string{
	"K3S_URL": reasonServer, "K3S_CLUSTER_SECRET": reasonToken,
	"K3S_TOKEN": reasonToken, "K3S_TOKEN_FILE": reasonToken, "K3S_AGENT_TOKEN": reasonToken, "K3S_AGENT_TOKEN_FILE": reasonToken,
	"K3S_NODE_NAME": reasonName, "K3S_CLUSTER_INIT": reasonInit, "K3S_CLUSTER_RESET": reasonInit,
	"K3S_CONFIG_FILE": reasonFiles, "K3S_DATA_DIR": reasonFiles, "K3S_KUBECONFIG_OUTPUT": reasonFiles, "K3S_ROOTLESS": reasonFiles,
	"K3S_DATASTORE_ENDPOINT": reasonDatastore, "K3S_VPN_AUTH": reasonExternalAddress, "K3S_VPN_AUTH_FILE": reasonExternalAddress,
	"K3S_SUPERVISOR_PORT": reasonAPI,
}
