package config

import (
	"cmp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/k3s/flags"
)

// An input that Muster accepts has an effect, or Muster says why not. A key that never has one has a
// [Field.IgnoredReason]. The tables in this file list the inputs that have none in some situations, and
// TestLimits_CoverEveryKey fails for a key that has not been classified.

// limit is a situation in which some inputs have no effect.
type limit struct {
	applies bool
	// inputs are separated by spaces. Each is a dotted key, or a flag of the K3s server with its dashes.
	inputs string
	// advice gives the cause, and then what to write instead.
	advice string
}

// fileLimits returns the limits that follow from the configuration alone. Causes come before their consequences, because
// an input is reported once.
//
// One file serves all machines of a site throughout its life, so a key is not listed if another role, or a later stage of
// the site, uses it. Nor is a restriction such as upgrade.drain_timeout, which holds even if there is nothing to restrict.
func (c *Config) fileLimits() []limit {
	p := c.P2P
	hasToken := p.NetworkToken != "" || c.ConfigURL != "" // the remote configuration may have it
	hasK3s := c.K3s.Enabled || (hasToken && c.K3sAgent.Enabled)
	mayGetK3s := hasK3s || p.JoinOnly || c.ConfigURL != "" // a machine that joins uses the site's setting
	enablesServer := c.K3s.Enabled && !c.Origin("k3s.enabled").IsDefault()
	hasExternalDB := hasToken && p.Auto.HA.ExternalDB != ""
	usesEtcd := hasToken && (p.Auto.HA.Enable || p.JoinOnly)
	verifies, isCosignSet := tree.ParseBool(stringAt(c.root, "cosign"))
	return []limit{
		{
			!hasToken,
			`p2p.role p2p.minimum_nodes p2p.join_only p2p.auto.enable p2p.masters p2p.auto.ha.enable p2p.auto.ha.master_nodes
			p2p.witness p2p.auto.ha.external_db p2p.dynamic_roles p2p.join p2p.replace_after p2p.failover_after p2p.dns
			p2p.disable_dht p2p.dht_enabled p2p.dht_bootstrap p2p.bootstrap p2p.relays p2p.users p2p.vpn.create p2p.vpn.use
			p2p.vpn.port p2p.vpn.range`,
			"p2p.network_token is not set, so the machine is in no site; set it to the output of `muster token generate`, " +
				"with p2p.minimum_nodes: 1 if there is only one machine",
		},
		{
			!hasToken, "k3s-agent.enabled k3s-agent.args k3s-agent.env",
			"only a site has workers; give all machines the same p2p.network_token, and this one p2p.role: worker " +
				"(to join an external cluster, see docs/reference/kairos.md)",
		},
		{
			!mayGetK3s,
			`k3s.args k3s.env k3s.embedded_registry k3s.binary k3s.url k3s.sha256 k3s-agent.args k3s-agent.env
			applications.values upgrade.wait_for p2p.auto.ha.external_db p2p.failover_after
			p2p.private_api p2p.trusted_networks`,
			"K3s is off; set k3s.enabled: true",
		},
		{
			!hasToken && !hasK3s,
			`nodes p2p.network_id p2p.lan p2p.loglevel kubevip.enable kubevip.eip kubevip.interface upgrade.release
			upgrade.follow notify.webhook notify.secret notify.events notify.heartbeat data_disk.path data_disk.device`,
			"the agent does not start; set p2p.network_token for a site, or k3s.enabled: true for a standalone machine",
		},
		{
			p.Role == "" && !enablesServer, "k3s-agent.enabled",
			"the site assigns the roles; to make this machine a worker, set p2p.role: worker",
		},
		{
			p.Role == "worker" && len(c.k3sFlags(false)) == 0,
			"--kubelet-arg --kube-proxy-arg --node-label --resolv-conf --snapshotter --private-registry --pause-image",
			"p2p.role is worker, and k3s.args is for masters; repeat such flags in k3s-agent.args",
		},
		{!p.Auto.HA.Enable, "p2p.auto.ha.master_nodes", "p2p.auto.ha.enable is false; remove that key for several masters"},
		{p.Masters() != 2, "p2p.witness", "only two masters use a witness; remove it, or set p2p.masters: 2"},
		{
			p.Masters() == 1 && !p.JoinOnly, "p2p.replace_after",
			"a site's only master is never replaced automatically; set p2p.masters: 3",
		},
		{p.DisableDHT, "p2p.dht_bootstrap", "the DHT is off; set p2p.disable_dht: false, or list peers in p2p.bootstrap"},
		{!p.VPN.Create, "p2p.dns p2p.vpn.port p2p.vpn.range", "there is no VPN; remove p2p.vpn.create: false"},
		{
			!c.KubeVIP.Enable, "kubevip.eip kubevip.interface",
			"there is no virtual IP; set kubevip.eip, and remove any kubevip.enable: false",
		},
		{c.K3s.URL == "", "k3s.sha256", "nothing is downloaded; set k3s.url"},
		{c.Notify.Webhook == "", "notify.secret notify.events", "no events are sent; set notify.webhook"},
		{
			!c.Install.Auto, "install.device install.wipe install.reboot install.poweroff",
			"the installer waits for `muster os install --device DISK`; remove install.auto: false",
		},
		{c.Install.PowerOff, "install.reboot", "install.poweroff takes precedence; keep only one of the two"},
		{isCosignSet && !verifies, "cosign-key", "no signature is verified; remove cosign: false"},
		{
			true, `k3s.env.INSTALL_K3S_VERSION k3s.env.INSTALL_K3S_CHANNEL k3s-agent.env.INSTALL_K3S_VERSION
			k3s-agent.env.INSTALL_K3S_CHANNEL`,
			"Muster does not run K3s's installation script; " + k3sVersionHint + ", or pass it to `muster deploy join --k3s`",
		},
		{
			true, "k3s.env.INSTALL_K3S_EXEC k3s-agent.env.INSTALL_K3S_EXEC" + c.scriptVariables(),
			"Muster does not run K3s's installation script; remove this, and put any flags in k3s.args or k3s-agent.args",
		},
		{hasK3s && hasExternalDB, etcdFlags, "p2p.auto.ha.external_db replaces etcd; configure and back up that database itself"},
		{hasK3s && !usesEtcd, etcdFlags, sqliteAdvice},
		{hasK3s && !hasExternalDB, flags.WithPrefix("datastore-"), "there is no external datastore; set p2p.auto.ha.external_db"},
		// Flannel uses these only with a node's external address, or an IPv6 pod range (pkg/agent/flannel).
		{hasK3s, "--flannel-external-ip", "nodes have no external address, and the mesh connects them across NAT; remove it"},
		{hasK3s && p.NetworkToken != "" && c.UsesMesh(), "--flannel-ipv6-masq", "pods have only IPv4 addresses; remove it"},
	}
}

// scriptVariables returns the keys of the given variables that only K3s's installation script reads, each after a space.
func (c *Config) scriptVariables() (keys string) {
	for _, block := range []string{"k3s", "k3s-agent"} {
		for _, name := range unionKeys(c.root.Get(block).Get("env")) {
			if strings.HasPrefix(name, "INSTALL_K3S_") {
				keys += " " + block + ".env." + name
			}
		}
	}
	return keys
}

// K3s reads these flags only for its embedded etcd (pkg/cluster/managed.go).
var etcdFlags = flags.WithPrefix("etcd-")

const sqliteAdvice = "a site that never had more than one master uses SQLite, which `muster snapshot` backs up; " + flags.EtcdHint

// WarningsWithEtcd returns those of c's warnings, given as text, that hold at a site that runs etcd. A site keeps etcd
// when it shrinks to one master, which its file does not show.
func (c *Config) WarningsWithEtcd(warnings []string) []string {
	var r tree.Report
	c.warnOfLimits(&r, []limit{{true, etcdFlags, sqliteAdvice}}, nil)
	return slices.DeleteFunc(slices.Clone(warnings), func(text string) bool {
		return slices.ContainsFunc(r.Warnings(), func(w Warning) bool { return w.String() == text })
	})
}

// Muster's flags put the virtual IP in the API server's certificate, let a master outlast an election in etcd, and end a
// revoked user's access to the kubelet.
const replaceArgsReason = "Muster adds only flags that the site needs, and your own args override its tuning; remove this key"

const k3sVersionHint = "build the version that you want into the OS image (see docs/guides/k3s.md)"

// Method is a way of installing Muster on a machine.
type Method int

// The methods.
const (
	ByInstaller Method = iota // the unattended installer, from an ISO or over PXE
	ByDiskImage               // a disk that a command partitions and writes
	ByFlash                   // a copy of a finished disk image
	ByPackage                 // the package, on another Linux
)

// methodLimits returns the limits that follow from the way of installing. Only the command that installs knows it.
func (c *Config) methodLimits(m Method) []limit {
	const selection = "install.auto install.device install.wipe install.reboot install.poweroff"
	const sizes = "install.partitions.oem.size install.partitions.recovery.size install.partitions.state.size " +
		"install.partitions.persistent.size"
	isVolatile := func(flag string) bool {
		dir := last(flags.Values(c.k3sFlags(true), flag))
		return m != ByPackage && !c.Stages().Persists(dir)
	}
	const volatile = "the OS image does not keep this directory across reboots; add it to install.bind_mounts"
	return []limit{
		{
			m == ByPackage,
			strings.Join(c.OSImageKeys(), " ") + " " + selection + " " + sizes + ` data_disk.path data_disk.device
			install.encrypted_partitions install.trust_config_drive install.grub_options.extra_cmdline
			install.grub_options.password upgrade.tries upgrade.reboot upgrade.system.source upgrade.system.uri
			upgrade.recovery-system.source upgrade.recovery-system.uri`,
			"this machine keeps its own OS, logins and disks; the file can stay as it is, but use that OS's own tools for " +
				"what you need here (see docs/guides/existing-linux.md)",
		},
		{
			m == ByDiskImage || m == ByFlash, selection,
			"this command runs no unattended installer; for one that selects a disk, use `muster deploy iso`",
		},
		{m == ByFlash, sizes, "the disk image is already partitioned; build it with `muster deploy disk --config FILE`"},
		{m != ByPackage, "k3s.binary k3s.url k3s.sha256", "an OS image's own K3s takes precedence; " + k3sVersionHint},
		{isVolatile("default-local-storage-path"), "--default-local-storage-path", volatile},
		{isVolatile("etcd-snapshot-dir"), "--etcd-snapshot-dir", volatile},
	}
}

// WarningsFor returns a warning for the inputs that have no effect with a way of installing. It omits a key that has its
// default value, because such a file suits every method.
func (c *Config) WarningsFor(m Method) []Warning {
	var r tree.Report
	c.warnOfLimits(&r, c.methodLimits(m), func(key string, value *tree.Node) bool {
		known := keyTree.find(strings.Split(key, "."))
		isField := known != nil && known.field != nil
		return isField && value.Is(tree.Scalar) && value.Text == known.field.Default
	})
	return r.Warnings()
}

// warnOfLimits records one warning for each limit that applies to a given input. isExempt may be nil.
func (c *Config) warnOfLimits(r *tree.Report, limits []limit, isExempt func(key string, value *tree.Node) bool) {
	serverFlags := c.k3sFlags(true)
	reported := map[string]bool{}
	for _, l := range limits {
		var names []string
		var first Origin
		for input := range strings.FieldsSeq(l.inputs) {
			value := c.valueOf(input, serverFlags)
			if !l.applies || value == nil || reported[input] {
				continue
			}
			asksForNothing := value.IsZero() && input != "ssh_pwauth" // the only key that adds something if it is false
			if asksForNothing || (isExempt != nil && isExempt(input, value)) {
				continue
			}
			if len(names) == 0 {
				first = value.Origin
			}
			names = append(names, input)
			reported[input] = true
		}
		switch {
		case len(names) == 1:
			r.Warnf(first, names[0], "has no effect: %s", l.advice)
		case len(names) > 1:
			r.Warnf(first, strings.Join(names, ", "), "have no effect: %s", l.advice)
		}
	}
}

// valueOf returns the value of an input, or nil if it is not given. A flag's value has only an origin.
func (c *Config) valueOf(input string, serverFlags []flags.Flag) *tree.Node {
	if name, isFlag := strings.CutPrefix(input, "--"); isFlag {
		if !slices.ContainsFunc(flags.Values(serverFlags, name), func(value string) bool { return value != "false" }) {
			return nil
		}
		return &tree.Node{Kind: tree.Scalar, Text: input, Origin: cmp.Or(c.Origin("k3s.args"), c.root.Origin)}
	}
	if stage, isStage := strings.CutPrefix(input, "stages."); isStage { // its name may have dots
		return c.root.Get("stages").Get(stage)
	}
	value := c.root
	for name := range strings.SplitSeq(input, ".") {
		value = value.Get(name)
	}
	return value
}
