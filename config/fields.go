package config

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Field describes one configuration key. Decoding, the schema and the documentation derive from the table of fields.
type Field struct {
	Key           string // dotted path, as in a cloud-config
	Default       string // as a user would write it; prose if it depends on other keys
	Unit          string
	Description   string
	KairosNote    string   // differences from Kairos; empty: none
	Choices       []string // allowed values; the first is canonical
	Min, Max      int      // range of an integer
	Secret        bool     // the value is never shown
	IgnoredReason string   // why the key is accepted but has no effect

	minDuration, maxDuration time.Duration                      // range of a duration
	allowOff                 bool                               // a duration may be "off", which is stored as zero
	check                    func(text string) string           // validates a string; the message must not contain a secret
	allowInteger             bool                               // a string may be written as an integer
	allowScalar              bool                               // a list may be written as a single item
	target                   func(*Config) any                  // pointer to the destination, which determines the type
	checkItem                func(name string) (problem string) // validates one map key or list item
	redact                   func(text string) string           // returns the part that is safe to show; nil: all
	tryTemplate              func(text string) (string, error)  // renders a template for a sample machine; "": needs a real one
	impact                   changeImpact                       // what a change requires to take effect
}

// Block is one of Muster's top-level blocks.
type Block struct {
	Name        string
	Description string
}

// Type returns the name of the field's type for the documentation.
func (f Field) Type() string {
	if f.target == nil {
		return "any"
	}
	switch f.target(new(Config)).(type) {
	case *bool:
		return "boolean"
	case *int:
		return "integer"
	case *time.Duration:
		return "duration"
	case *[]string, *Args, *Relays:
		return "list of strings"
	case *RemoteUsers, *rollout.Gates:
		return "list of maps"
	case *Env:
		return "map of strings"
	case *ChartValues, *roles.NodeTable:
		return "map of maps"
	}
	return "string"
}

var blocks = []Block{
	{"", "Keys outside any block."},
	{"ca_certs", "Custom CA certificates, in cloud-init's format."},
	{"p2p", "Site membership, role assignment and the mesh."},
	{"k3s", "The K3s server on masters (control plane nodes)."},
	{"k3s-agent", "The K3s agent on workers."},
	{"kubevip", "A virtual IP (VIP) for the Kubernetes API and the application, managed by the masters. See " +
		"[Networking](../guides/networking.md)."},
	{"upgrade", "A/B upgrades of the OS. See [Upgrades](../guides/upgrade.md)."},
	{"applications", "The charts of the site's bundle."},
	{"notify", "Notifications. Use the same values on all nodes; each event is sent once. See " +
		"[Monitoring](../guides/monitoring.md)."},
	{"data_disk", "A second disk for the volumes of pods. See [Add a data disk](../guides/data-disk.md)."},
	{"install", "Unattended [installation](../guides/install.md). `partitions` and `grub_options` also apply to " +
		"`muster deploy disk` and `muster os install`. After installation, only `encrypted_partitions` has an effect."},
}

// Partition sizes are minimums: the image determines how much space is needed.
const (
	unitMinMiB      = "minimum, in MiB"
	maxPartitionMiB = 1 << 24
)

const (
	kubeVIPDescription = "A kube-vip setting."
	kubeVIPHint        = "Muster manages kubevip.eip without kube-vip; for other features, deploy kube-vip yourself " +
		"(see docs/guides/networking.md)"
)

// musterFields are the keys that Muster decodes.
var musterFields = []Field{
	{
		Key: "hostname", Default: "the system's hostname, or a numbered name such as `muster-1`",
		Description: "The name that this node prefers in Kubernetes and the mesh DNS. A duplicate gets a number. " +
			"A row of `nodes` takes precedence.",
		KairosNote: "Templates such as `node-{{ trunc 4 .MachineID }}` have [fewer functions](#templates). The " +
			"variables are `.MachineID`, `.ProtectedID`, `.UUID` and `.Random`; Kairos changes the last two on " +
			"every boot, Muster does not. Names are lower-cased.",
		check: CheckHostname, tryTemplate: template.TryHostname,
		impact: restartsAgent, target: func(c *Config) any { return &c.Hostname },
	},
	{
		Key: "nodes",
		Description: "The [table of nodes](../guides/nodes.md), by name. A row selects a machine by `mac`, `serial` or " +
			"`id`, or else by that name. It may set a `role` (`master` or `worker`), a map of `labels` and a list of `taints`.",
		KairosNote: "Muster only.", impact: atCommit, target: func(c *Config) any { return &c.Nodes },
	},
	{
		Key: "config_url", Unit: "http or https URL",
		Description: "Remote configuration to merge over this one (3 attempts, at most 2 MiB). If the fetch fails, the " +
			"node warns and uses its cached copy. Without a cached copy, it waits up to one minute, or five minutes if " +
			"it has not joined a site. Use https: with http, an attacker who controls the network or DNS can supply the " +
			"configuration.",
		KairosNote: "Templates such as `?uuid={{ .Values.product.uuid }}` have [fewer functions](#templates). " +
			"Kairos ignores a failed fetch silently.",
		check: checkURL, tryTemplate: template.TryURL, redact: redactURL,
		impact: configURLImpact, target: func(c *Config) any { return &c.ConfigURL },
	},

	{
		Key: "ca_certs.trusted", Unit: "PEM certificates", allowScalar: true,
		Description: "Additional CA certificates to trust for registries, `config_url`, `k3s.url`, K3s and " +
			"containerd. They are written to `" + CABundleFile + "`. Registry credentials and mirrors go in " +
			"`/etc/rancher/k3s/registries.yaml`, which also applies to OS images.",
		KairosNote: "A cloud-init key that Kairos ignores.", checkItem: checkCertificates,
		impact: restartsK3s, target: func(c *Config) any { return &c.CACerts },
	},
	{
		Key: "ca_certs.remove_defaults", Default: "false", Description: "A cloud-init key.",
		IgnoredReason: "the system CAs are part of the OS image", target: func(*Config) any { return new(bool) },
	},

	{
		Key: "p2p.network_token", Secret: true,
		Description: "The site's token, from `muster token generate`. A node needs it to join, and then " +
			"authenticates with its own key.",
		KairosNote: "Kairos and EdgeVPN tokens are accepted.",
		impact:     atJoin, target: func(c *Config) any { return &c.P2P.NetworkToken },
	},
	{
		Key: "p2p.network_id", Default: "kairos", Description: "Site name. Different IDs with the same token form " +
			"separate meshes.",
		KairosNote: "In Kairos, different IDs share a mesh and use separate ledger buckets.",
		check:      checkNetworkID,
		impact:     immutable("a site cannot be renamed; to move a node to another site, run `muster os reset` on it"),
		target:     func(c *Config) any { return &c.P2P.NetworkID },
	},
	{
		Key: "p2p.role", Default: "auto", Choices: []string{"auto", "none", "", "master", "control-plane", "server", "worker"},
		Description: "The role that this node prefers, unless its row of `nodes` has one. " +
			"`control-plane` and `server` are aliases of `master`. " +
			"With `auto`, `none` or an empty value, the site assigns the role.",
		impact: restartsAgent, target: func(c *Config) any { return &c.P2P.Role },
	},
	{
		Key: "p2p.minimum_nodes", Default: "2", Unit: "nodes", Min: 1, Max: 64,
		Description: "Number of machines that must discover each other before they bootstrap a site. It is never less " +
			"than the number of masters. Use 1 for a single-node site.",
		impact: atFounding, target: func(c *Config) any { return &c.P2P.MinimumNodes },
	},
	{
		Key: "p2p.join_only", Default: "false", Description: "Never bootstrap a site; wait to join an existing one.",
		KairosNote: "Muster only.", impact: atFounding, target: func(c *Config) any { return &c.P2P.JoinOnly },
	},
	{
		Key: "p2p.auto.enable", Default: "true",
		Description: "Assign roles automatically. If false on all initial nodes, only nodes with " +
			"`p2p.role` or a role in `nodes` get one.",
		impact: atCommit, target: func(c *Config) any { return &c.P2P.Auto.Enable },
	},
	{
		Key: "p2p.masters", Default: "1", Unit: "masters", Min: 1, Max: 5,
		Description: "The number of masters: 1, 2, 3 or 5. Two masters require a `p2p.witness`, and tolerate the loss of " +
			"either. Four are rejected, because they tolerate no more failures than three.",
		KairosNote: "Muster only. Kairos has `p2p.auto.ha.master_nodes`.",
		impact:     atCommit, target: func(c *Config) any { return &c.P2P.masters },
	},
	{
		Key: "p2p.auto.ha.enable", Default: "true if `p2p.auto.ha.master_nodes` is set, or `p2p.masters` exceeds 1",
		Description: "Use etcd, which several masters need. Without a number of masters, it means three.",
		impact:      derived, target: func(c *Config) any { return &c.P2P.Auto.HA.Enable },
	},
	{
		Key: "p2p.auto.ha.master_nodes", Default: "0", Unit: "additional masters", Min: 0, Max: 4,
		Description: "Kairos's alternative to `p2p.masters`. It counts one less: 2 means three masters. With " +
			"`p2p.auto.ha.enable: true`, the default is 2.",
		KairosNote: "Kairos accepts any even total, and two masters without a witness, which tolerate no failure.",
		impact:     derived, target: func(c *Config) any { return &c.P2P.Auto.HA.MasterNodes },
	},
	{
		Key: "p2p.witness",
		Description: "The `witness1-` line of `muster relay add`, for a server that is not a master. The " +
			"witness is the tiebreaker for [two-node high availability](../guides/high-availability.md).",
		KairosNote: "Muster only.", check: checkWitness,
		impact: atCommit, target: func(c *Config) any { return &c.P2P.Witness },
	},
	{
		Key: "p2p.auto.ha.external_db", Secret: true,
		Description: "External K3s datastore (`postgres://…`, `mysql://…`, or `http://…` for etcd) instead of " +
			"embedded etcd. Set it on every master; the site's policy stores it without credentials. A master with " +
			"a different datastore does not start K3s. The limits on the number of masters still apply, because " +
			"masters vote in the ledger.",
		check: checkDatastore, impact: datastoreImpact, target: func(c *Config) any { return &c.P2P.Auto.HA.ExternalDB },
	},
	{
		Key: "p2p.dynamic_roles", Default: "true",
		Description: "Promote another node automatically when a master is lost. If false, `muster why` reports the " +
			"pending replacement and `muster node replace` performs it.",
		KairosNote: "Kairos defaults to false and ignores true.",
		impact:     atCommit, target: func(c *Config) any { return &c.P2P.DynamicRoles },
	},
	{
		Key: "p2p.join", Default: "lan", Choices: []string{"lan", "approval", "open"},
		Description: "Which machines with the token join without `muster node approve`. `lan`: any in the site's " +
			"first hour, and then those on a master's LAN. `approval`: those on a master's LAN in the first hour, and " +
			"then none. `open`: any. Every member can become a master.",
		KairosNote: "Muster only. Kairos behaves like `open`.",
		impact:     atCommit, target: func(c *Config) any { return &c.P2P.Join },
	},
	{
		Key: "p2p.replace_after", Default: "15m", Unit: "duration, 1s to 720h", minDuration: time.Second,
		maxDuration: 720 * time.Hour,
		Description: "How long both gossip and etcd must report a master as down before it is replaced.",
		KairosNote:  "Muster only.",
		impact:      atCommit, target: func(c *Config) any { return &c.P2P.ReplaceAfter },
	},
	{
		Key: "p2p.failover_after", Default: "2.5s", Unit: "duration, 1s to 5m, or `off`", minDuration: time.Second,
		maxDuration: 5 * time.Minute, allowOff: true,
		Description: "How long a suspected node must be silent before its pods get no more traffic. Its stateless " +
			"pods are evicted 7 seconds later at the earliest. `off` leaves both to Kubernetes's own timeouts.",
		KairosNote: "Muster only.",
		impact:     atCommit, target: func(c *Config) any { return &c.P2P.FailoverAfter },
	},
	{
		Key: "p2p.dns", Default: "false",
		Description: "Serve the mesh DNS on port 53 of the node's mesh address, and make it the node's resolver. It " +
			"conflicts with a [DNS server for the LAN](../guides/networking.md#run-a-dns-server-for-the-lan).",
		impact: restartsAgent, target: func(c *Config) any { return &c.P2P.DNS },
	},
	{
		Key: "p2p.disable_dht", Default: "false",
		Description: "Discover peers only on the LAN and through `p2p.bootstrap`, not over the Internet.",
		impact:      restartsAgent, target: func(c *Config) any { return &c.P2P.DisableDHT },
	},
	{
		Key: "p2p.dht_enabled", Default: "the inverse of `p2p.disable_dht`",
		Description: "Kairos 4's alternative to `p2p.disable_dht`.",
		impact:      derived, target: func(c *Config) any { return &c.P2P.dhtEnabled },
	},
	{
		Key: "p2p.dht_bootstrap", Unit: "multiaddrs with a peer ID",
		Description: "Kademlia DHT servers for discovery over the Internet, such as " +
			"`/dnsaddr/dht.example.org/p2p/12D3…`. If empty, libp2p's public servers are used.",
		KairosNote: "Muster only. Kairos uses the public DHT.", checkItem: checkDHTServer,
		impact: restartsAgent, target: func(c *Config) any { return &c.P2P.DHTBootstrap },
	},
	{
		Key: "p2p.bootstrap", Unit: "HOST:PORT or multiaddrs",
		Description: "Static peer addresses, in addition to those in the token, such as `192.0.2.1:4847` or " +
			"`/ip4/192.0.2.1/udp/4847/quic-v1/p2p/12D3…`.",
		KairosNote: "Replaces `EDGEVPNBOOTSTRAPPEERS`.", checkItem: checkBootstrap,
		impact: restartsAgent, target: func(c *Config) any { return &c.P2P.Bootstrap },
	},
	{
		Key: "p2p.relays",
		Description: "The `relay1-` lines of `muster relay add`. Masters stay connected to each, so that users can " +
			"[reach the site](../guides/relays.md) without an open port. A change " +
			"after which a master reaches none of its previous relays is rolled back, unless the new value is `[]`.",
		KairosNote: "Muster only.", checkItem: checkRelay,
		impact: restartsAgent, target: func(c *Config) any { return &c.P2P.Relays },
	},
	{
		Key: "p2p.users",
		Description: "[Remote users](../guides/fleet.md#manage-users), each with `name`, `role` (viewer, operator or " +
			"admin) and the `key` that `muster login` prints. `muster user add` and " +
			"`muster user remove` override single entries. Omitting it changes nothing; `[]` removes its users. A key " +
			"that leaves the list stays removed until `muster user add`.",
		KairosNote: "Muster only.",
		impact:     atCommit, target: func(c *Config) any { return &c.P2P.Users },
	},
	{
		Key: "p2p.loglevel", Default: "info",
		Choices:     []string{"info", "trace", "debug", "warn", "error", "dpanic", "panic", "fatal"},
		Description: "Agent log level. `trace` means `debug`; `dpanic`, `panic` and `fatal` mean `error`.",
		KairosNote:  "Kairos defaults to `debug`.",
		impact:      restartsAgent, target: func(c *Config) any { return &c.P2P.LogLevel },
	},
	{
		Key: "p2p.lan", allowScalar: true, Unit: "CIDRs or interface names", Default: "all interfaces",
		Description: "Selects the network interface (NIC) for the mesh, WireGuard, and Kubernetes traffic outside " +
			"the mesh, such as `192.168.56.0/24` or `eth1`. A CIDR suits identical images best. Each node uses the " +
			"entries that match it.",
		KairosNote: "Replaces K3s's `--node-ip` and `--flannel-iface`.", checkItem: checkLAN,
		impact: lanImpact, target: func(c *Config) any { return &c.P2P.LAN },
	},
	{
		Key: "p2p.trusted_networks", allowScalar: true, Unit: "CIDRs",
		Description: "Networks that the [firewall](../guides/networking.md#the-default-firewall) lets reach pods, " +
			"Services, mesh addresses, the kubelet, a private API and a node's other LANs. " +
			"`[0.0.0.0/0, \"::/0\"]` turns the firewall off.",
		KairosNote: "Muster only. Kairos has no firewall.", checkItem: checkNetwork,
		impact: restartsAgent, target: func(c *Config) any { return &c.P2P.trustedNetworks },
	},
	{
		Key: "p2p.private_api", Default: "false",
		Description: "[Close the Kubernetes API](../guides/networking.md#close-the-kubernetes-api) (port 6443) except " +
			"to the mesh, pods and `p2p.trusted_networks`. kubectl still works through Muster.",
		KairosNote: "Muster only.",
		impact:     restartsAgent, target: func(c *Config) any { return &c.P2P.PrivateAPI },
	},
	{
		Key: "p2p.vpn.create", Default: "true",
		Description: "Create the WireGuard VPN. If false, the mesh only coordinates the nodes and carries no traffic.",
		impact:      immutable(reasonVPNImmutable), target: func(c *Config) any { return &c.P2P.VPN.Create },
	},
	{
		Key: "p2p.vpn.use", Default: "the value of `p2p.vpn.create`",
		Description: "Run Kubernetes over the VPN. If false, Kubernetes uses the LAN, which requires stable " +
			"addresses and lets a stolen worker on that LAN [take over the cluster](../explanation/threat-model.md).",
		KairosNote: "Kairos defaults to true.",
		impact:     immutable(reasonVPNImmutable), target: func(c *Config) any { return &c.P2P.VPN.Use },
	},
	{
		Key: "p2p.vpn.port", Default: "51820", Unit: "UDP port", Min: 1, Max: 65535,
		Description: "WireGuard listen port. It can differ between nodes.",
		KairosNote:  "Muster only.", impact: restartsAgent, target: func(c *Config) any { return &c.P2P.VPN.Port },
	},
	{
		Key: "p2p.vpn.range", Default: "10.187.0.0/16, or another if that is in use", Unit: "private IPv4 CIDR, /8 to /29",
		Description: "The range of the nodes' mesh addresses. Use the same value on all nodes. Addresses are never reused.",
		KairosNote:  "Muster only.", check: checkMeshRange,
		impact: immutable("cannot change on an existing site, because mesh addresses are permanent"),
		target: func(c *Config) any { return &c.P2P.VPN.Range },
	},
	{
		Key: "p2p.vpn.env", Secret: true, Description: "EdgeVPN variables. Each is ignored with a warning that " +
			"names Muster's equivalent, if any.",
		KairosNote: "Ignored.", impact: derived, target: func(c *Config) any { return &c.P2P.VPN.Env },
	},

	{
		Key: "k3s.enabled", Default: "true if `p2p.network_token` is set",
		Description: "Run K3s. Without a token, the machine is a standalone cluster on its LAN address. If false on " +
			"all initial nodes, the site is a mesh without Kubernetes. Nodes that join later use the site's setting.",
		KairosNote: "Kairos defaults to false.",
		impact:     atCommit, target: func(c *Config) any { return &c.K3s.Enabled },
	},
	{
		Key: "k3s.args", Description: "Extra flags for `k3s server`, such as `[--disable=traefik]`. [Reserved " +
			"flags](#reserved-k3s-flags) are rejected. Any local user can read flags, so put secrets in `k3s.env`. " +
			"A change restarts K3s when the agent next starts.",
		checkItem: checkArg, impact: restartsServers, target: func(c *Config) any { return &c.K3s.Args }, Secret: true,
	},
	{
		Key: "k3s.replace_args", Default: "false", Description: "A Kairos key.", IgnoredReason: replaceArgsReason,
		target: func(c *Config) any { return &c.K3s.ReplaceArgs },
	},
	{
		Key: "k3s.env", Secret: true,
		Description: "Environment variables for `k3s server`. [Reserved variables](#reserved-k3s-variables) " +
			"are rejected.", checkItem: checkEnvName,
		impact: restartsServers, target: func(c *Config) any { return &c.K3s.Env },
	},
	{
		Key: keyFromSite, Default: "false",
		Description: "Set by Muster in a worker's copy of the [site configuration](../guides/configuration.md), " +
			"which omits `k3s.env`, most of `k3s.args` and the credentials in `p2p.auto.ha.external_db`. A promoted " +
			"worker gets them from the site.",
		KairosNote: "Muster only.", impact: restartsAgent, target: func(c *Config) any { return &c.K3s.FromSite },
	},
	{
		Key: "k3s.replace_env", Default: "false", Description: "A Kairos key.",
		IgnoredReason: "Muster sets no default variables to replace",
		target:        func(c *Config) any { return &c.K3s.ReplaceEnv },
	},
	{
		Key: "k3s.embedded_registry", Default: "false",
		Description: "Enable K3s's embedded registry mirror. Each node lists the mirrored registries in " +
			"`/etc/rancher/k3s/registries.yaml` and connects to the others on TCP port 5001. Any node can then " +
			"answer for any image tag, so a site with this setting refuses bundles, and a site with an application " +
			"ignores it.",
		impact: restartsServers, target: func(c *Config) any { return &c.K3s.EmbeddedRegistry },
	},
	{
		Key: "k3s.pod_security", Default: "privileged", Choices: []string{"privileged", "baseline"},
		Description: "`baseline` enforces that [Pod Security Standard](../guides/pod-security.md) outside " +
			"`kube-system`, refuses new `externalIPs` in Services, and gives containers on all nodes the default seccomp " +
			"profile. `muster config init` and fleet directories with relays set it.",
		KairosNote: "Muster only.", impact: restartsK3s, target: func(c *Config) any { return &c.K3s.PodSecurity },
	},
	{
		Key: "k3s.binary", Unit: "absolute path", Description: "K3s binary to use if the OS image has none.",
		KairosNote: "Muster only.",
		check:      checkPath, impact: restartsK3s, target: func(c *Config) any { return &c.K3s.Binary },
	},
	{
		Key: "k3s.url", Unit: "http or https URL",
		Description: "Where to download K3s if neither the OS image nor `k3s.binary` provides it. Requires " +
			"`k3s.sha256`.",
		KairosNote: "Muster only.", check: checkURL, redact: redactURL,
		impact: restartsK3s, target: func(c *Config) any { return &c.K3s.URL },
	},
	{
		Key: "k3s.sha256", Unit: "64 hexadecimal digits", Description: "Checksum of the file at `k3s.url`.",
		KairosNote: "Muster only.", check: checkSHA256,
		impact: restartsK3s, target: func(c *Config) any { return &c.K3s.SHA256 },
	},

	{
		Key: "k3s-agent.enabled", Default: "false",
		Description: "Run K3s as an agent. Not needed in a site, where `k3s.enabled` and the role determine this.",
		impact:      atFounding, target: func(c *Config) any { return &c.K3sAgent.Enabled },
	},
	{
		Key:         "k3s-agent.args",
		Description: "Extra flags for `k3s agent`. Reserved flags are rejected.",
		checkItem:   checkArg, impact: restartsWorkers, target: func(c *Config) any { return &c.K3sAgent.Args }, Secret: true,
	},
	{
		Key: "k3s-agent.replace_args", Default: "false", Description: "A Kairos key.", IgnoredReason: replaceArgsReason,
		target: func(c *Config) any { return &c.K3sAgent.ReplaceArgs },
	},
	{
		Key: "k3s-agent.env", Secret: true,
		Description: "Environment variables for `k3s agent`. Reserved variables are rejected.", checkItem: checkEnvName,
		impact: restartsWorkers, target: func(c *Config) any { return &c.K3sAgent.Env },
	},
	{
		Key: "k3s-agent.replace_env", Default: "false", Description: "A Kairos key.",
		IgnoredReason: "Muster sets no default variables to replace",
		target:        func(c *Config) any { return &c.K3sAgent.ReplaceEnv },
	},
	{
		Key: "k3s-agent.embedded_registry", Default: "false", Description: "K3s's embedded registry mirror.",
		IgnoredReason: "this is a server setting; use k3s.embedded_registry",
		target:        func(c *Config) any { return &c.K3sAgent.EmbeddedRegistry },
	},

	{
		Key: "kubevip.enable", Default: "true if `kubevip.eip` is set",
		Description: "Enable the virtual IP.",
		KairosNote:  "The masters manage the virtual IP without kube-vip.",
		impact:      derived, target: func(c *Config) any { return &c.KubeVIP.Enable },
	},
	{
		Key: "kubevip.eip", Unit: "IP address",
		Description: "Virtual IP of the API server, on the masters' network. It is added to the server certificate " +
			"and used by `muster kubeconfig`.",
		impact: atCommit, target: func(c *Config) any { return &c.KubeVIP.EIP },
	},
	{
		Key: "kubevip.interface", Default: "the interface whose subnet contains `kubevip.eip`",
		Description: "Interface for the virtual IP.",
		KairosNote:  "Kairos defaults to the first non-loopback interface.",
		check:       checkInterface, impact: restartsAgent, target: func(c *Config) any { return &c.KubeVIP.Interface },
	},

	{
		Key: "upgrade.health_deadline", Default: "10m", Unit: "duration, 1s to 24h", minDuration: time.Second,
		maxDuration: 24 * time.Hour,
		Description: "How long K3s, the kubelet or the agent may be down before a new image fails its health check " +
			"and the node reboots. Also how long a chart may take to become ready before the application rolls back.",
		KairosNote: "Muster only.",
		impact:     restartsAgent, target: func(c *Config) any { return &c.Upgrade.HealthDeadline },
	},
	{
		Key: "upgrade.tries", Default: "2", Unit: "boots", Min: 1,
		Max: 9, Description: "Boot attempts for a new image before the node falls back to the other slot.",
		KairosNote: "Muster only.", impact: restartsAgent, target: func(c *Config) any { return &c.Upgrade.Tries },
	},
	{
		Key: "upgrade.ring_wait", Default: "2m", Unit: "duration, 1s to 720h, or `off`", minDuration: time.Second,
		maxDuration: 720 * time.Hour, allowOff: true,
		Description: "How long this site must run a change, with no check becoming worse, before `muster fleet apply` " +
			"gives it to [the next ring](../guides/fleet.md#roll-out-a-change). Time without power does not count.",
		KairosNote: "Muster only.",
		impact:     atCommit, target: func(c *Config) any { return &c.Upgrade.RingWait },
	},
	{
		Key: "upgrade.window", Default: "always open", Unit: "[DAY,…] FROM-TO [ZONE]",
		Description: "The [maintenance window](../guides/rollouts.md#maintenance-windows-and-pacing) in which what " +
			"can interrupt the application may begin, such as `Sat,Sun 02:00-05:00 Europe/Berlin`. The default " +
			"zone is UTC.",
		KairosNote: "Muster only.", check: checkWindow,
		impact: atCommit, target: func(c *Config) any { return &c.Upgrade.window },
	},
	{
		Key: "upgrade.drain_timeout", Default: "2m", Unit: "duration, 1s to 1h, or `off`", minDuration: time.Second,
		maxDuration: time.Hour, allowOff: true,
		Description: "How long a [drain](../guides/storage.md#planned-restarts) waits for PodDisruptionBudgets, and then " +
			"for pods to leave. A budget is then overridden only if no other node has a replica, and with `off` never.",
		KairosNote: "Muster only.",
		impact:     atCommit, target: func(c *Config) any { return &c.Upgrade.drainTimeout },
	},
	{
		Key: "upgrade.wait_for", Unit: "apiVersion, kind, namespace, for, and optionally name or selector",
		Description: "[Gates](../guides/rollouts.md#gates): conditions on Kubernetes objects, as for `kubectl wait`. No " +
			"node begins a planned reboot while one fails, cannot be read or matches nothing.",
		KairosNote: "Muster only.",
		impact:     atCommit, target: func(c *Config) any { return &c.Upgrade.Gates },
	},
	{
		Key: "upgrade.soak", Default: "1m", Unit: "duration, 1s to 24h", minDuration: time.Second, maxDuration: 24 * time.Hour,
		Description: "How long an upgraded node, or the application with a new bundle or new values, must stay healthy. " +
			"It includes the node's [health check](../guides/upgrade.md#health-check) of 20 seconds. A shorter soak also " +
			"shortens that check, for images and configurations. A change whose agent or K3s crashes only after that " +
			"time then passes, and the node does not roll it back.",
		KairosNote: "Muster only.",
		impact:     atCommit, target: func(c *Config) any { return &c.Upgrade.Strategy.Soak },
	},
	{
		Key: "upgrade.max_unavailable", Default: "1", Unit: "workers, or a percentage of them", allowInteger: true,
		Description: "How many workers may upgrade at once. Masters always upgrade one at a time.",
		KairosNote:  "Muster only.", check: checkMaxUnavailable,
		impact: atCommit, target: func(c *Config) any { return &c.Upgrade.maxUnavailable },
	},
	{
		Key: "upgrade.limit_rate", Default: "0", Unit: "bytes per second, such as 500k or 5M", allowInteger: true,
		Description: "Limits the download of a release from its registry. 0 is unlimited.",
		KairosNote:  "Muster only.", check: checkRate,
		impact: atCommit, target: func(c *Config) any { return &c.Upgrade.limitRate },
	},
	{
		Key: "upgrade.on_failure", Default: "halt", Choices: []string{"halt", "undo"},
		Description: "With `undo`, the nodes that have upgraded also roll back when another node or the application fails.",
		KairosNote:  "Muster only.",
		impact:      atCommit, target: func(c *Config) any { return &c.Upgrade.onFailure },
	},
	{
		Key: "upgrade.release", Unit: "[oci:]NAME or ocifile:PATH",
		Description: "The OS image or bundle that the site [runs](../guides/rollouts.md#name-the-release-in-the-" +
			"configuration). A change starts a rollout. Its removal keeps the release, except in a fleet. " +
			"`muster rollout start` and `undo` override it. A tag is resolved once. Without this key, a new site starts " +
			"the bundle on its installation media, if any.",
		KairosNote: "Muster only.", check: checkRelease,
		impact: atCommit, target: func(c *Config) any { return &c.Upgrade.Release },
	},
	{
		Key: "upgrade.follow", Unit: "[oci:]NAME:TAG, or `" + FollowSiteResource + "`",
		Description: "A source of [rollouts](../guides/rollouts.md) instead of `upgrade.release`: a tag, or the `Site` " +
			"resource in Kubernetes. A tag's image and start time must be signed for `cosign-key`.",
		KairosNote: "Muster only.", check: checkFollow,
		impact: atCommit, target: func(c *Config) any { return &c.Upgrade.Follow },
	},

	{
		Key: "applications.values", Secret: true,
		Description: "The site's Helm values for each chart, by its name in the bundle. They override the bundle's " +
			"values. After `muster config apply`, only masters receive them, but every node can read those " +
			"that a chart puts into a pod's spec. A change upgrades the affected charts " +
			"and restarts no node. If the application then fails, it returns to the previous values.",
		KairosNote: "Muster only.",
		impact:     restartsNothing, target: func(c *Config) any { return &c.Applications.Values },
	},
	{
		Key: keyValuesOmitted, Default: "false",
		Description: "Set by Muster in a worker's copy of the [site configuration](../guides/configuration.md), " +
			"which omits `applications.values`.",
		KairosNote: "Muster only.",
		impact:     derived, target: func(c *Config) any { return &c.Applications.ValuesOmitted },
	},

	{
		Key: "notify.webhook", Unit: "http or https URL", Secret: true,
		Description: "Receives a POST for each event, in the Standard Webhooks format. Failed deliveries are retried.",
		KairosNote:  "Muster only.", check: checkURL,
		impact: restartsAgent, target: func(c *Config) any { return &c.Notify.Webhook },
	},
	{
		Key: "notify.secret", Unit: "whsec_…", Secret: true,
		Description: "Key for signing webhook requests. Generate one with `echo whsec_$(openssl rand -base64 24)`.",
		KairosNote:  "Muster only.", check: checkWebhookSecret,
		impact: restartsAgent, target: func(c *Config) any { return &c.Notify.Secret },
	},
	{
		Key: "notify.events", Default: strings.Join(defaultEvents, ", "), allowScalar: true, Unit: "kinds from " +
			"`muster logs events`",
		Description: "Events to send to `notify.webhook`.", KairosNote: "Muster only.", checkItem: checkEventKind,
		impact: restartsAgent, target: func(c *Config) any { return &c.Notify.Events },
	},
	{
		Key: "notify.heartbeat", Unit: "http or https URL", Secret: true,
		Description: "URL that is requested every 5 minutes while the site has quorum. Use a service such as " +
			"healthchecks.io to alert when a site goes offline.",
		KairosNote: "Muster only.", check: checkURL,
		impact: restartsAgent, target: func(c *Config) any { return &c.Notify.Heartbeat },
	},

	{
		Key: "data_disk.path", KairosNote: "Muster only.",
		Description: "Where the disk is mounted: `/var/lib/rancher/k3s/storage` for local volumes, or " +
			"`/var/lib/longhorn`. A machine without such a disk keeps the path on its system disk.",
		check: checkDataPath, impact: dataDiskImpact, target: func(c *Config) any { return &c.DataDisk.Path },
	},
	{
		Key: "data_disk.device", Default: "auto", Unit: "`auto` or a path in `/dev/disk`", KairosNote: "Muster only.",
		Description: "The disk to format, once, if it is empty. `auto` selects the only local disk that is not in use. " +
			"A path may contain wildcards.",
		check: checkDataDevice, impact: dataDiskImpact, target: func(c *Config) any { return &c.DataDisk.Device },
	},
	{
		Key: "install.auto", Default: "true",
		Description: "Install without confirmation. If false, the installer waits for `muster os install --device DISK`.",
		KairosNote:  "Kairos defaults to false.",
		impact:      atInstall, target: func(c *Config) any { return &c.Install.Auto },
	},
	{
		Key: "install.device", Default: "auto", Unit: "`auto` or a device path",
		Description: "[Target disk](../guides/install.md#target-disk-selection). `auto` selects the smallest empty disk that " +
			"meets the [requirements](../requirements.md#hardware). A path may contain wildcards: " +
			"`/dev/disk/by-id/nvme-ACME_*`. On a machine with several disks, it must be under `/dev/disk`.",
		KairosNote: "In Kairos, `auto` selects the largest disk, even if it has data. Muster rejects `script://`.",
		check:      checkDisk, impact: atInstall, target: func(c *Config) any { return &c.Install.Device },
	},
	{
		Key: "install.wipe", allowScalar: true, Unit: "device paths",
		Description: "Disks that the installer may erase, such as `/dev/nvme0n1`. It never overwrites any other " +
			"disk that has data, or a completed Muster installation. On a machine with several disks, a path must be " +
			"under `/dev/disk`.",
		KairosNote: "Muster only. Kairos erases any target disk.", checkItem: checkWipeDevice,
		impact: atInstall, target: func(c *Config) any { return &c.Install.Wipe },
	},
	{
		Key: "install.reboot", Default: "true", Description: "Reboot after installation.",
		KairosNote: "Kairos defaults to false.",
		impact:     atInstall, target: func(c *Config) any { return &c.Install.Reboot },
	},
	{
		Key: "install.poweroff", Default: "false", Description: "Power off after installation.",
		impact: atInstall, target: func(c *Config) any { return &c.Install.PowerOff },
	},
	{
		Key: keyTrustConfigDrive, Default: "false",
		Description: "Let a [config drive](../guides/install.md#config-drive-nocloud) set more than the hostname and " +
			"network of a machine that has a token. Whoever attaches a drive before the machine joins is then root.",
		KairosNote: "Muster only.",
		impact:     atInstall, target: func(c *Config) any { return &c.Install.TrustConfigDrive },
	},
	{
		Key: "install.partitions.oem.size", Default: "0", Unit: unitMinMiB, Max: maxPartitionMiB, Description: "Size of `COS_OEM`.",
		impact: atInstall, target: func(c *Config) any { return &c.Install.Partitions.OEM },
	},
	{
		Key: "install.partitions.recovery.size", Default: "0", Unit: unitMinMiB, Max: maxPartitionMiB,
		Description: "Size of `COS_RECOVERY`. Allow for larger future images.",
		impact:      atInstall, target: func(c *Config) any { return &c.Install.Partitions.Recovery },
	},
	{
		Key: "install.partitions.state.size", Default: "0", Unit: unitMinMiB, Max: maxPartitionMiB,
		Description: "Size of `COS_STATE`. Allow for larger future images.",
		impact:      atInstall, target: func(c *Config) any { return &c.Install.Partitions.State },
	},
	{
		Key: "install.partitions.persistent.size", Default: "0", Unit: unitMinMiB, Max: maxPartitionMiB,
		Description: "Size of `COS_PERSISTENT`, which always fills the rest of the disk. A disk that is too small " +
			"is rejected.",
		impact: atInstall, target: func(c *Config) any { return &c.Install.Partitions.Persistent },
	},
	{
		Key: "install.encrypted_partitions", allowScalar: true, Unit: "only `COS_PERSISTENT`",
		Description: "Enables [disk encryption](../guides/encryption.md) of `/usr/local`, all persistent data, " +
			"the data disk and the secrets in `/oem`, on first boot or after a reset. Requires a TPM 2.0, and an " +
			"admin, to whom the recovery key is encrypted.",
		KairosNote: "Kairos unlocks with a TPM or a key server, and can encrypt other partitions.",
		checkItem:  checkEncryptedPartition,
		impact:     atReset, target: func(c *Config) any { return &c.Install.EncryptedPartitions },
	},
	{
		Key: "install.grub_options.extra_cmdline",
		Description: "Appended to the kernel command line of all slots. To change the arguments of a running site, " +
			"[put them in the image](os.md#kernel-command-line).",
		check: checkOneLine, impact: atInstall, target: func(c *Config) any { return &c.Install.ExtraCmdline },
	},
	{
		Key: "install.grub_options.password", Unit: "hash from `grub-mkpasswd-pbkdf2`", Secret: true,
		Description: "[Unlocks](os.md#boot-menu) GRUB's editor, shell and reset entry. The user name is `admin`. " +
			"Also applies to installed machines.",
		KairosNote: "Muster only.", check: checkMenuPassword,
		impact: restartsAgent, target: func(c *Config) any { return &c.Install.MenuPassword },
	},
}

// kairosUpgradeKeys are the Kairos keys of the upgrade block that `muster os upgrade` reads through Config.Block.
// ignoredUpgradeKeys are the others.
var (
	kairosUpgradeKeys = []string{
		"system.source", "system.uri", "recovery-system.source", "recovery-system.uri", "reboot", "allow-insecure-registries",
	}
	ignoredUpgradeKeys = []string{"entry", "recovery", "grub-entry-name", "poweroff", "extra-dirs-rootfs", "excluded-paths"}
)

// kubeVIPDeploymentKeys are the Kairos keys that control how kube-vip is deployed.
var kubeVIPDeploymentKeys = []string{"static_pod", "version", "image", "manifest_url", "manifest_sha256"}

// kubeVIPConfigKeys are the keys of kube-vip's own configuration, which Kairos inlines (kube-vip
// pkg/kubevip/config_types.go).
var kubeVIPConfigKeys = []string{
	"args", "logging", "enableARP", "enableBGP", "enableWireguard", "enableRoutingTable", "enableControlPlane",
	"detectControlPlane",
	"kubernetesAddr", "enableServices", "enableServicesElection", "enableNodeLabeling", "lbClassOnly", "lbClassName",
	"lbClassNameLegacyHandling", "EnableServiceSecurity", "arpBroadcastRate", "annotations", "leaderElectionType",
	"kubernetesleaderelection", "etcd", "addPeersAsBackends", "vip", "vipSubnet", "address", "port", "namespace",
	"serviceNamespace", "ddns", "leaseNodeName", "singleNode", "startAsLeader", "servicesInterface",
	"enableLoadBalancer", "lbPort", "lbForwardingMethod",
	"routingTableID", "routingTableType", "routingProtocol", "cleanRoutingTable", "bgpconfig", "bgppeerconfig",
	"bgppeers", "loadBalancers", "prometheusHTTPServer", "egresspodcidr", "egressservicecidr", "egresswithnftables",
	"servicesLeaseName",
	"k8sConfigFile", "dnsDualStackMode", "disableServiceUpdates", "enableEndpoints", "mirrorDestInterface",
	"iptablesBackend", "backendHealthCheckInterval", "loInterfaceGlobalScope", "healthCheckPort", "enableUPNP",
	"egressClean", "configFile",
}

// allFields lists every accepted key.
var allFields = slices.Concat(musterFields, kubeVIPFields(), passthroughFields())

func kubeVIPFields() []Field {
	var fields []Field
	for _, key := range kubeVIPConfigKeys {
		f := Field{
			Key: "kubevip." + key, Description: kubeVIPDescription, IgnoredReason: kubeVIPHint,
		}
		if key == "egresspodcidr" || key == "egressservicecidr" {
			f.check = checkCIDR
		}
		fields = append(fields, f)
	}
	return fields
}

func passthroughFields() []Field {
	var fields []Field
	for _, key := range kubeVIPDeploymentKeys {
		fields = append(fields, Field{Key: "kubevip." + key, Description: "A Kairos key.", IgnoredReason: kubeVIPHint})
	}
	for _, key := range kairosUpgradeKeys {
		fields = append(fields, Field{Key: "upgrade." + key, Description: "Same as in Kairos."})
	}
	for _, key := range ignoredUpgradeKeys {
		fields = append(fields, Field{
			Key:           "upgrade." + key,
			Description:   "A Kairos key.",
			IgnoredReason: "Muster writes upgrade images unmodified, and slot names are not configurable",
		})
	}
	return append(fields, Field{
		Key: "upgrade.source", Description: "A Kairos key.", IgnoredReason: "use upgrade.system.source",
	})
}

// keyNode is a node of the key tree. A leaf has a field; any other node has children.
type keyNode struct {
	field    *Field
	children map[string]*keyNode
}

// keyTree is the root of the key tree, built from allFields.
var keyTree = func() *keyNode {
	root := &keyNode{}
	for _, f := range allFields {
		root.insert(f)
	}
	return root
}()

func (b *keyNode) insert(f Field) {
	at := b
	for name := range strings.SplitSeq(f.Key, ".") {
		if at.children == nil {
			at.children = make(map[string]*keyNode)
		}
		if at.children[name] == nil {
			at.children[name] = &keyNode{}
		}
		at = at.children[name]
	}
	at.field = &f
}

// find returns the field or block at path, or nil if there is none.
func (b *keyNode) find(path []string) *keyNode {
	for _, name := range path {
		if b = b.children[name]; b == nil {
			return nil
		}
	}
	return b
}

func (b *keyNode) names() []string { return sortedKeys(b.children) }

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
