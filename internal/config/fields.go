package config

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/config/template"
)

// Field is one row of the table that everything about our keys comes from.
type Field struct {
	Key      string // dotted path, as in a cloud-config
	Default  string // as an operator would write it; prose where it depends on other keys
	Unit     string
	Meaning  string
	Kairos   string   // how it compares with Kairos; empty: the same
	Choices  []string // the only values; the first is the canonical one
	Min, Max int      // of a whole number
	Secret   bool     // the value is never shown
	NoEffect string   // why the key decodes and does nothing
	NotYet   string   // what this version does not do with the key, but one to come will

	least, most time.Duration                      // of a duration
	check       func(text string) string           // what is wrong with a text, or nothing; must not show the text of a secret
	orOne       bool                               // of a list: one item may stand without it
	into        func(*Config) any                  // where the value goes; the pointer's type is the field's type
	each        func(name string) (mistake string) // of a map or list: what is wrong with one name or item
	show        func(text string) string           // the part of a text that may be shown; nil: all
	template    func(text string) (string, error)  // fills a Go template for any machine; empty: only a real one can tell
	read        reader                             // who reads it, and when: what a change takes to count
}

// Block is one of our top-level blocks.
type Block struct {
	Name    string
	Meaning string
}

// Type names the field's type for people.
func (f Field) Type() string {
	if f.into == nil {
		return "kept as written"
	}
	switch f.into(new(Config)).(type) {
	case *bool:
		return "true or false"
	case *int:
		return "whole number"
	case *time.Duration:
		return "duration"
	case *[]string, *Args:
		return "list of text"
	case *Env:
		return "map of text"
	}
	return "text"
}

var blocks = []Block{
	{"", "Keys at the top of the file."},
	{"ca_certs", "Authorities whose certificates this machine trusts, in cloud-init's form."},
	{"p2p", "The mesh: which site this machine belongs to, and how the site chooses roles."},
	{"k3s", "K3s on a master (K3s calls it a server)."},
	{"k3s-agent", "K3s on a worker (K3s calls it an agent)."},
	{"kubevip", "A virtual address for the Kubernetes API, which the masters keep themselves ([networks.md](networks.md#one-address-for-the-api-server))."},
	{"upgrade", "Upgrades of the operating system. Kairos's keys describe the image; ours say when it counts as good."},
	{"notify", "Whom the site tells what happens in it ([monitoring.md](monitoring.md#be-told)). Give all machines the same keys: each event is told once."},
	{"install", "What an installer does with an empty machine ([install.md](install.md#an-empty-machine-installs-itself)). `partitions` and `grub_options` also count for `muster deploy disk` and `muster install`. Once a machine is installed, these keys do nothing, but for `encrypted_partitions`."},
}

// Of a partition: the image decides what is needed.
const (
	atLeast      = "MiB, at least"
	maxPartition = 1 << 24
)

const (
	kubeVIPsOwn    = "kube-vip's own."
	kubeVIPInstead = "the masters keep kubevip.eip themselves; for anything else deploy a kube-vip of your own (docs/networks.md)"
)

// ours are the keys with a meaning here.
var ours = []Field{
	{
		Key: "hostname", Default: "the system's own, else muster-xxxxxxxx from the identity",
		Meaning: "Name of this machine, in Kubernetes and in the mesh DNS. One that the site has already gets the end of this machine's identity. A node keeps the name that it joined with ([how to rename it](operations.md#change-the-configuration)).",
		Kairos:  "A Go template works as there, with [fewer functions](kairos.md#templates), such as `node-{{ trunc 4 .MachineID }}`. It knows .MachineID, .ProtectedID, .UUID and .Random. The last two are new with each start there, and stay the same here. Upper case is made lower.",
		check:   checkHostname, template: template.TryHostname,
		read: byName, into: func(c *Config) any { return &c.Hostname },
	},
	{
		Key: "config_url", Unit: "http or https URL",
		Meaning: "A configuration to fetch and lay over this one: 3 attempts, at most 2 MiB. When it cannot be had, the last good copy is used and a warning says so; without one a machine waits, up to five minutes while it has no site and one minute else. An http URL gets a warning: an attacker who controls the network or DNS could supply the configuration.",
		Kairos:  "A Go template works as there, with [fewer functions](kairos.md#templates), such as `?uuid={{ .Values.product.uuid }}`. Kairos ignores a failure in silence.",
		check:   checkURL, template: template.TryURL, show: showURL,
		read: untried, into: func(c *Config) any { return &c.ConfigURL },
	},

	{
		Key: "ca_certs.trusted", Unit: "certificates in PEM", orOne: true,
		Meaning: "Certificates of authorities to trust beside the system's: your company's, for registries, `config_url`, `k3s.url`, K3s and containerd alike. " +
			"They are written to `" + TrustedFile + "`. Registries' logins and mirrors are K3s's: `/etc/rancher/k3s/registries.yaml`, which counts for Muster's own images, too.",
		Kairos: "cloud-init's key, which Kairos passes over.", each: checkCertificates,
		read: byK3s, into: func(c *Config) any { return &c.CACerts },
	},
	{
		Key: "ca_certs.remove_defaults", Default: "false", Meaning: "cloud-init's key.",
		NoEffect: "the system's own authorities are part of its image", into: func(*Config) any { return new(bool) },
	},

	{
		Key: "p2p.network_token", Secret: true,
		Meaning: "The token of the network, from `muster token generate`. It is needed to be let in once; after that the node is its own key.",
		Kairos:  "A token made by Kairos or EdgeVPN is accepted.",
		read:    atEntry, into: func(c *Config) any { return &c.P2P.NetworkToken },
	},
	{
		Key: "p2p.network_id", Default: "kairos", Meaning: "Name of the site. Two ids under one token are two meshes.",
		Kairos: "There, two ids share one mesh and differ in the ledger's bucket.",
		check:  checkNetworkID,
		read:   never("a site keeps the name that it was founded with; `muster reset` has a machine join another"),
		into:   func(c *Config) any { return &c.P2P.NetworkID },
	},
	{
		Key: "p2p.role", Default: "auto", Choices: []string{"auto", "none", "", "master", "worker"},
		Meaning: "A role that this machine insists on. auto, none and the empty text leave it to the site.",
		read:    byAgent, into: func(c *Config) any { return &c.P2P.Role },
	},
	{
		Key: "p2p.minimum_nodes", Default: "2", Unit: "nodes", Min: 1, Max: 64,
		Meaning: "How many machines must see each other before a site is created. A site is never created with fewer machines than the masters that it wants. 1 creates a site alone.",
		read:    atFounding, into: func(c *Config) any { return &c.P2P.MinimumNodes },
	},
	{
		Key: "p2p.join_only", Default: "false", Meaning: "Never create a site; wait for one to join.",
		Kairos: "Muster's own key.", read: atFounding, into: func(c *Config) any { return &c.P2P.JoinOnly },
	},
	{
		Key: "p2p.auto.enable", Default: "true",
		Meaning: "Let the site choose roles. With false on all founders only machines with a p2p.role get one.",
		read:    byPolicy("auto"), into: func(c *Config) any { return &c.P2P.Auto.Enable },
	},
	{
		Key: "p2p.auto.ha.enable", Default: "true when p2p.auto.ha.master_nodes is set, else false",
		Meaning: "Several masters in place of one.",
		read:    withAnother, into: func(c *Config) any { return &c.P2P.Auto.HA.Enable },
	},
	{
		Key: "p2p.auto.ha.master_nodes", Default: "2", Unit: "masters beside the first", Min: 0, Max: 4,
		Meaning: "Additional masters: the site has one more. Two masters survive the loss of either one with a p2p.witness. Other even totals are refused, because they tolerate no more failures than one fewer.",
		Kairos:  "Even totals pass there, and two masters survive no loss.",
		read:    byPolicy("master_nodes"), into: func(c *Config) any { return &c.P2P.Auto.HA.MasterNodes },
	},
	{
		Key: "p2p.witness", Secret: true,
		Meaning: "The line that `muster witness` prints on a machine that is no master. It has the third vote beside two masters, so that either can be lost (docs/two-machines.md).",
		Kairos:  "Muster's own key.", check: checkWitness,
		read: byPolicy("witness"), into: func(c *Config) any { return &c.P2P.Witness },
	},
	{
		Key: "p2p.auto.ha.external_db", Secret: true,
		Meaning: "K3s's datastore endpoint (`postgres://…`, `mysql://…`, `http://…` for etcd) in place of etcd on the masters. Every master needs it in its own configuration, where the credentials stay; " +
			"the site's policy has it without them, and a master that leads to another datastore starts nothing. How many masters there may be is the same: they vote in the site's own ledger.",
		check: checkDatastore, read: byDatastore, into: func(c *Config) any { return &c.P2P.Auto.HA.ExternalDB },
	},
	{
		Key: "p2p.dynamic_roles", Default: "true",
		Meaning: "Give the place of a master that is lost to another node. With false, `muster why` only says what would be done, and `muster node replace` does it.",
		Kairos:  "false there, where true has no effect.",
		read:    byPolicy("dynamic_roles"), into: func(c *Config) any { return &c.P2P.DynamicRoles },
	},
	{
		Key: "p2p.promote_unapproved", Default: "false",
		Meaning: "Let any worker become a master. By default only nodes that joined in the site's first hour or that an admin approved (`muster node approve`) are promoted. With true, a leaked token can lead to control of the site.",
		read:    byPolicy("promote_unapproved"), into: func(c *Config) any { return &c.P2P.PromoteUnapproved },
	},
	{
		Key: "p2p.replace_after", Default: "15m", Unit: "duration, 1s to 720h", least: time.Second,
		most:    720 * time.Hour,
		Meaning: "How long a master must be dead, to gossip and to etcd, before another node takes its place.",
		Kairos:  "Muster's own key.",
		read:    byPolicy("replace_after"), into: func(c *Config) any { return &c.P2P.ReplaceAfter },
	},
	{
		Key: "p2p.dns", Default: "false",
		Meaning: "Point the local resolver at the mesh DNS, which answers on the node's mesh address in any case.",
		read:    byAgent, into: func(c *Config) any { return &c.P2P.DNS },
	},
	{
		Key: "p2p.disable_dht", Default: "false",
		Meaning: "Find peers on the LAN and through p2p.bootstrap only, never across the Internet.",
		read:    byAgent, into: func(c *Config) any { return &c.P2P.DisableDHT },
	},
	{
		Key: "p2p.dht_enabled", Default: "the opposite of p2p.disable_dht",
		Meaning: "Kairos 4's name for the opposite of p2p.disable_dht.",
		read:    withAnother, into: func(c *Config) any { return &c.P2P.dhtEnabled },
	},
	{
		Key: "p2p.dht_bootstrap", Unit: "multiaddrs with a peer ID",
		Meaning: "Servers of the Kademlia DHT in which nodes find each other across the Internet, such as `/dnsaddr/dht.example.org/p2p/12D3…`. None: libp2p's public ones.",
		Kairos:  "Muster's own key; the public DHT there.", each: checkDHTServer,
		read: byAgent, into: func(c *Config) any { return &c.P2P.DHTBootstrap },
	},
	{
		Key: "p2p.bootstrap", Unit: "HOST:PORT or multiaddrs",
		Meaning: "Addresses of nodes to dial first, beside those in the token, such as `192.0.2.1:4847` or `/ip4/192.0.2.1/udp/4847/quic-v1/p2p/12D3…`.",
		Kairos:  "Muster's own key; EDGEVPNBOOTSTRAPPEERS there.", each: checkBootstrap,
		read: byAgent, into: func(c *Config) any { return &c.P2P.Bootstrap },
	},
	{
		Key: "p2p.loglevel", Default: "info",
		Choices: []string{"info", "trace", "debug", "warn", "error", "dpanic", "panic", "fatal"},
		Meaning: "How much the agent logs. trace counts as debug, the last three as error.",
		Kairos:  "The default there is debug.", read: byAgent, into: func(c *Config) any { return &c.P2P.LogLevel },
	},
	{
		Key: "p2p.lan", orOne: true, Unit: "networks and names of interfaces", Default: "every card of the machine",
		Meaning: "The card by which others know this machine, where it has several: its network, such as `192.168.56.0/24`, or its name, such as `eth1`. It counts for the mesh, for WireGuard, and for Kubernetes off the mesh. " +
			"A network suits identical images best; of several entries each machine takes those that it has.",
		Kairos: "Muster's own key; K3s's --node-ip and --flannel-iface there.", each: checkLAN,
		read: byLAN, into: func(c *Config) any { return &c.P2P.LAN },
	},
	{
		Key: "p2p.vpn.create", Default: "true",
		Meaning: "Make the VPN. With false the mesh coordinates roles and carries no traffic.",
		read:    never(oneWay), into: func(c *Config) any { return &c.P2P.VPN.Create },
	},
	{
		Key: "p2p.vpn.use", Default: "the value of p2p.vpn.create",
		Meaning: "Run Kubernetes over the VPN. With false Kubernetes stays on the LAN, which needs stable LAN addresses and lets a token holder on that LAN [take over the cluster](THREATMODEL.md#it-can-impersonate-a-master-off-the-mesh).",
		Kairos:  "The default there is true.", read: never(oneWay), into: func(c *Config) any { return &c.P2P.VPN.Use },
	},
	{
		Key: "p2p.vpn.port", Default: "51820", Unit: "UDP port", Min: 1, Max: 65535,
		Meaning: "Where WireGuard listens on this machine. Machines may differ: each tells the others.",
		Kairos:  "Muster's own key.", read: byAgent, into: func(c *Config) any { return &c.P2P.VPN.Port },
	},
	{
		Key: "p2p.vpn.env", Secret: true, Meaning: "EdgeVPN's environment. Each variable decodes and gives a warning that names Muster's way, if there is one.",
		Kairos: "No effect here.", read: withAnother, into: func(c *Config) any { return &c.P2P.VPN.Env },
	},

	{
		Key: "k3s.enabled", Default: "true when p2p.network_token is set, else false",
		Meaning: "Run K3s. Without a p2p.network_token the machine is a cluster by itself, on its LAN address. With false on all founders the site is a mesh without a cluster; a machine that joins later does as its site does.",
		Kairos:  "The default there is false.", read: byCluster, into: func(c *Config) any { return &c.K3s.Enabled },
	},
	{
		Key: "k3s.args", Meaning: "Flags for `k3s server`, after Muster's own, such as `[--disable=traefik]`. Workers do not get them. Flags that Muster sets itself are refused. Every user of the machine can read them: what is secret belongs in `k3s.env`. A change counts from the agent's next start, which then restarts K3s.",
		each: checkArg, read: byServers, into: func(c *Config) any { return &c.K3s.Args }, Secret: true,
	},
	{
		Key: "k3s.replace_args", Default: "false",
		Meaning: "Let k3s.args replace the flags that Muster would add, save those that the cluster cannot do without.",
		read:    byServers, into: func(c *Config) any { return &c.K3s.ReplaceArgs },
	},
	{
		Key: "k3s.env", Secret: true,
		Meaning: "Environment of `k3s server`. Variables that Muster sets itself are refused.", each: checkEnvName,
		read: byServers, into: func(c *Config) any { return &c.K3s.Env },
	},
	{
		Key: keyFromSite, Default: "false",
		Meaning: "Set by Muster in the file of a worker, which lacks `k3s.env`, most of `k3s.args` and the " +
			"credentials of `p2p.auto.ha.external_db`. If the node becomes a master, it takes these three keys " +
			"from the site's configuration ([configuration.md](configuration.md#what-workers-can-read)).",
		Kairos: "Muster's own key.", read: byAgent, into: func(c *Config) any { return &c.K3s.FromSite },
	},
	{
		Key: "k3s.replace_env", Default: "false", Meaning: "Kairos's key.",
		NoEffect: "Muster adds no environment of its own", into: func(c *Config) any { return &c.K3s.ReplaceEnv },
	},
	{
		Key: "k3s.embedded_registry", Default: "false",
		Meaning: "K3s's embedded registry mirror on the masters. Every node names what it mirrors in `/etc/rancher/k3s/registries.yaml`, and reaches the others on TCP port 5001.",
		read:    byServers, into: func(c *Config) any { return &c.K3s.EmbeddedRegistry },
	},
	{
		Key: "k3s.binary", Unit: "absolute path", Meaning: "K3s's binary, when the image has none.",
		Kairos: "Muster's own key.", check: checkPath, read: byK3s, into: func(c *Config) any { return &c.K3s.Binary },
	},
	{
		Key: "k3s.url", Unit: "http or https URL",
		Meaning: "Where to download K3s's binary when neither image nor k3s.binary has one. Needs k3s.sha256.",
		Kairos:  "Muster's own key.", check: checkURL, show: showURL,
		read: byK3s, into: func(c *Config) any { return &c.K3s.URL },
	},
	{
		Key: "k3s.sha256", Unit: "64 hexadecimal digits", Meaning: "Checksum of what k3s.url names.",
		Kairos: "Muster's own key.", check: checkSHA256,
		read: byK3s, into: func(c *Config) any { return &c.K3s.SHA256 },
	},

	{
		Key: "k3s-agent.enabled", Default: "false",
		Meaning: "Run K3s as an agent. In a site the role decides, and k3s.enabled is enough.",
		read:    atFounding, into: func(c *Config) any { return &c.K3sAgent.Enabled },
	},
	{
		Key:     "k3s-agent.args",
		Meaning: "Flags for `k3s agent`, after Muster's own. Flags that Muster sets itself are refused.",
		each:    checkArg, read: byWorkers, into: func(c *Config) any { return &c.K3sAgent.Args }, Secret: true,
	},
	{
		Key: "k3s-agent.replace_args", Default: "false", Meaning: "As k3s.replace_args.",
		read: byWorkers, into: func(c *Config) any { return &c.K3sAgent.ReplaceArgs },
	},
	{
		Key: "k3s-agent.env", Secret: true,
		Meaning: "Environment of `k3s agent`. Variables that Muster sets itself are refused.", each: checkEnvName,
		read: byWorkers, into: func(c *Config) any { return &c.K3sAgent.Env },
	},
	{
		Key: "k3s-agent.replace_env", Default: "false", Meaning: "Kairos's key.",
		NoEffect: "Muster adds no environment of its own", into: func(c *Config) any { return &c.K3sAgent.ReplaceEnv },
	},
	{
		Key: "k3s-agent.embedded_registry", Default: "false", Meaning: "K3s's embedded registry mirror.",
		NoEffect: "the registry is a server's; set k3s.embedded_registry",
		into:     func(c *Config) any { return &c.K3sAgent.EmbeddedRegistry },
	},

	{
		Key: "kubevip.enable", Default: "true when kubevip.eip is set, else false",
		Meaning: "Whether the site has the address kubevip.eip.",
		Kairos:  "There kube-vip keeps the address. Here the masters do so themselves.",
		read:    withAnother, into: func(c *Config) any { return &c.KubeVIP.Enable },
	},
	{
		Key: "kubevip.eip", Unit: "IP address",
		Meaning: "The virtual address of the API server, on the masters' network. It goes into the servers' certificate and into `muster kubeconfig`.",
		read:    byPolicy("vip"), into: func(c *Config) any { return &c.KubeVIP.EIP },
	},
	{
		Key: "kubevip.interface", Default: "the one with a network that kubevip.eip is in",
		Meaning: "Interface that carries the virtual address.",
		Kairos:  "The default there is the first interface that is not lo.",
		check:   checkInterface, read: byAgent, into: func(c *Config) any { return &c.KubeVIP.Interface },
	},

	{
		Key: "upgrade.health_deadline", Default: "10m", Unit: "duration, 1s to 24h", least: time.Second,
		most:    24 * time.Hour,
		Meaning: "How long this node's own K3s or kubelet, or its agent, may be dead before a new image is judged bad and the machine restarts.",
		Kairos:  "Muster's own key.", read: byAgent, into: func(c *Config) any { return &c.Upgrade.HealthDeadline },
	},
	{
		Key: "upgrade.tries", Default: "2", Unit: "boots", Min: 1,
		Max: 9, Meaning: "How often an image that was never good may boot before the other slot takes over.",
		Kairos: "Muster's own key.", read: byAgent, into: func(c *Config) any { return &c.Upgrade.Tries },
	},
	{
		Key: "upgrade.follow", Unit: "oci:NAME:TAG",
		Meaning: "A tag that the site follows: whoever holds the key of cosign-key signs what it is to run, and from when (docs/rollout.md).",
		Kairos:  "Muster's own key.", check: checkTag,
		read: byAgent, into: func(c *Config) any { return &c.Upgrade.Follow },
	},

	{
		Key: "notify.webhook", Unit: "http or https URL", Secret: true,
		Meaning: "Gets a POST for each event, as a Standard Webhook. What it does not take is sent again.",
		Kairos:  "Muster's own key.", check: checkURL,
		read: byAgent, into: func(c *Config) any { return &c.Notify.Webhook },
	},
	{
		Key: "notify.secret", Unit: "whsec_…", Secret: true,
		Meaning: "Signs what notify.webhook gets, so that it knows who sent it: `echo whsec_$(openssl rand -base64 24)` makes one.",
		Kairos:  "Muster's own key.", check: checkWebhookSecret,
		read: byAgent, into: func(c *Config) any { return &c.Notify.Secret },
	},
	{
		Key: "notify.events", Default: strings.Join(usualEvents, ", "), orOne: true, Unit: "kinds of `muster events`",
		Meaning: "The events that notify.webhook gets.", Kairos: "Muster's own key.", each: checkEventKind,
		read: byAgent, into: func(c *Config) any { return &c.Notify.Events },
	},
	{
		Key: "notify.heartbeat", Unit: "http or https URL", Secret: true,
		Meaning: "The site calls this URL every 5 minutes while it can decide and reaches the Internet. A service such as healthchecks.io tells you when that ends: a site that is cut off cannot.",
		Kairos:  "Muster's own key.", check: checkURL,
		read: byAgent, into: func(c *Config) any { return &c.Notify.Heartbeat },
	},

	{
		Key: "install.auto", Default: "true",
		Meaning: "Put the installer's image on the machine's disk, with nobody there. With false the installer only says that it waits for `muster install --device DISK`.",
		Kairos:  "The default there is false.", read: atInstall, into: func(c *Config) any { return &c.Install.Auto },
	},
	{
		Key: "install.device", Default: "auto", Unit: "auto, or a path in /dev",
		Meaning: "The disk to install on. auto takes the only one that is empty. In a path `*` stands for any letters, so that one configuration does for many machines: `/dev/disk/by-id/nvme-ACME_*`.",
		Kairos:  "auto is the largest disk there, whatever it holds. A script:// is refused here.",
		check:   checkDisk, read: atInstall, into: func(c *Config) any { return &c.Install.Device },
	},
	{
		Key: "install.wipe", orOne: true, Unit: "paths in /dev",
		Meaning: "Disks whose data may be lost, such as `/dev/nvme0n1`. The installer takes no other disk that holds something, and never one with a finished Muster.",
		Kairos:  "Muster's own key. Every disk there.", each: checkWipe,
		read: atInstall, into: func(c *Config) any { return &c.Install.Wipe },
	},
	{
		Key: "install.reboot", Default: "true", Meaning: "Restart the machine when it is installed.",
		Kairos: "The default there is false.", read: atInstall, into: func(c *Config) any { return &c.Install.Reboot },
	},
	{
		Key: "install.poweroff", Default: "false", Meaning: "Switch the machine off when it is installed.",
		read: atInstall, into: func(c *Config) any { return &c.Install.PowerOff },
	},
	{
		Key: "install.partitions.oem.size", Default: "0", Unit: atLeast, Max: maxPartition, Meaning: "Size of `COS_OEM`.",
		read: atInstall, into: func(c *Config) any { return &c.Install.Partitions.OEM },
	},
	{
		Key: "install.partitions.recovery.size", Default: "0", Unit: atLeast, Max: maxPartition,
		Meaning: "Size of `COS_RECOVERY`: room for larger images to come.",
		read:    atInstall, into: func(c *Config) any { return &c.Install.Partitions.Recovery },
	},
	{
		Key: "install.partitions.state.size", Default: "0", Unit: atLeast, Max: maxPartition,
		Meaning: "Size of `COS_STATE`: room for larger images to come.",
		read:    atInstall, into: func(c *Config) any { return &c.Install.Partitions.State },
	},
	{
		Key: "install.partitions.persistent.size", Default: "0", Unit: atLeast, Max: maxPartition,
		Meaning: "Size of `COS_PERSISTENT`. It takes what is left of the disk in any case; a disk that leaves less is refused.",
		read:    atInstall, into: func(c *Config) any { return &c.Install.Partitions.Persistent },
	},
	{
		Key: "install.encrypted_partitions", orOne: true, Unit: "labels of partitions; COS_PERSISTENT alone",
		Meaning: "What a machine encrypts with its first start, and after a reset: /usr/local, with all that persists, and the secrets in /oem with it. Without this key nothing is encrypted. A user needs an SSH key, for the [recovery key](encryption.md).",
		Kairos:  "A TPM or a key server opens the disk there. Other partitions can be encrypted, too.", each: checkEncrypted,
		read: atReset, into: func(c *Config) any { return &c.Install.Encrypted },
	},
	{
		Key: "install.grub_options.extra_cmdline", Meaning: "Appended to every kernel command line.",
		check: checkOneLine, read: atInstall, into: func(c *Config) any { return &c.Install.ExtraCmdline },
	},
}

// kairosUpgrade are Kairos's keys of the upgrade block that `muster upgrade` reads through Config.Block, inertUpgrade
// those that it does not.
var (
	kairosUpgrade = []string{
		"system.source", "system.uri", "recovery-system.source", "recovery-system.uri", "reboot", "allow-insecure-registries",
	}
	inertUpgrade = []string{"entry", "recovery", "grub-entry-name", "poweroff", "extra-dirs-rootfs", "excluded-paths"}
)

// kubeVIPDeployed are Kairos's keys about how kube-vip is deployed.
var kubeVIPDeployed = []string{"static_pod", "version", "image", "manifest_url", "manifest_sha256"}

// kubeVIPConfig are the keys of kube-vip's own configuration, which Kairos inlines (kube-vip
// pkg/kubevip/config_types.go).
var kubeVIPConfig = []string{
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

// table is every key that decodes.
var table = slices.Concat(ours, inlined(), kept())

func inlined() []Field {
	var fields []Field
	for _, key := range kubeVIPConfig {
		f := Field{
			Key: "kubevip." + key, Meaning: kubeVIPsOwn, NoEffect: kubeVIPInstead,
		}
		if key == "egresspodcidr" || key == "egressservicecidr" {
			f.check = checkCIDR
		}
		fields = append(fields, f)
	}
	return fields
}

func kept() []Field {
	var fields []Field
	for _, key := range kubeVIPDeployed {
		fields = append(fields, Field{Key: "kubevip." + key, Meaning: "Kairos's key.", NoEffect: kubeVIPInstead})
	}
	for _, key := range kairosUpgrade {
		fields = append(fields, Field{Key: "upgrade." + key, Meaning: "As in Kairos."})
	}
	for _, key := range inertUpgrade {
		fields = append(fields, Field{
			Key:      "upgrade." + key,
			Meaning:  "Kairos's key.",
			NoEffect: "an upgrade writes the image as it is, and names its slots itself",
		})
	}
	return append(fields, Field{
		Key: "upgrade.source", Meaning: "Kairos's key.", NoEffect: "upgrade.system.source names the image",
	})
}

// branch is a place in the tree of our keys. A leaf has a field, anything above has children.
type branch struct {
	field    *Field
	children map[string]*branch
}

// known is the root of the tree that the table spells out.
var known = func() *branch {
	root := &branch{}
	for _, f := range table {
		root.grow(f)
	}
	return root
}()

func (b *branch) grow(f Field) {
	at := b
	for name := range strings.SplitSeq(f.Key, ".") {
		if at.children == nil {
			at.children = make(map[string]*branch)
		}
		if at.children[name] == nil {
			at.children[name] = &branch{}
		}
		at = at.children[name]
	}
	at.field = &f
}

// find returns the deepest field or block that the path reaches as a whole, or nil when a part of it is unknown.
func (b *branch) find(path []string) *branch {
	for _, name := range path {
		if b = b.children[name]; b == nil {
			return nil
		}
	}
	return b
}

func (b *branch) names() []string { return sortedKeys(b.children) }

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
