package config

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/bandwidth"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/roles/rollout"
)

// defaults returns the static defaults. applyRules sets those that depend on other keys.
func defaults() *Config {
	return &Config{
		P2P: P2P{
			NetworkID:     "kairos",
			LogLevel:      "info",
			MinimumNodes:  2,
			ReplaceAfter:  15 * time.Minute,
			FailoverAfter: 2500 * time.Millisecond,
			DynamicRoles:  true,
			Join:          "lan",
			VPN:           VPN{Create: true, Use: true, Port: 51820},
			Auto:          Auto{Enable: true, HA: HA{MasterNodes: 2}},
		},
		K3s: K3s{PodSecurity: "privileged"},
		Upgrade: Upgrade{
			HealthDeadline: 10 * time.Minute, Tries: 2, drainTimeout: 2 * time.Minute, RingWait: rollout.DefaultRingWait,
			Strategy: rollout.Strategy{Soak: time.Minute}, maxUnavailable: "1", limitRate: "0", onFailure: "halt",
		},
		Notify:   Notify{Events: defaultEvents},
		Install:  Install{Auto: true, Device: "auto", Reboot: true},
		DataDisk: DataDisk{Device: "auto"},
		origins:  make(map[string]Origin),
	}
}

// reservedPorts maps the UDP ports that are always in use on a node to their users.
var reservedPorts = map[int]string{4847: "the mesh", 8472: "K3s", 53: "the mesh DNS"}

// applyRules sets derived values and rejects contradictory combinations of keys.
func (d *decoder) applyRules() {
	r := rules{&d.Report, d.config, d.siteWide}
	r.applyHostname()
	r.applyMesh()
	r.applyK3s()
	r.checkRowTaints()
	r.checkRowSteps()
	r.checkPrivateAPI()
	r.applyKubeVIP()
	r.checkMeshRange()
	r.checkK3sNetworks()
	r.applyUpgrade()
	if _, err := d.config.KairosUpgrade(); err != nil { // no image could be installed
		r.WarnSeveref(d.config.root.Get("upgrade").Origin, "", "%v", err)
	}
	r.checkInstall()
	r.checkDataDisk()
	r.checkLogins()
	d.config.warnOfLimits(r.Report, d.config.fileLimits(), nil)
	stagespec.WarnUnauthenticated(r.Report, "config_url", d.config.root.Get("config_url"))
	p := d.config.P2P
	likelyShared := p.NetworkToken != "" && p.MinimumNodes > 1 && d.config.Hostname == ""
	stagespec.Lint(r.Report, d.config.Stages(), d.siteWide || likelyShared)
	if d.config.IsStandalone() {
		d.config.makeStandalone()
	}
}

// rules implements the cross-key rules. Later rules depend on values that earlier ones set.
type rules struct {
	*tree.Report
	config   *Config
	siteWide bool // see decoder
}

// isSet reports whether the key was set explicitly.
func (r rules) isSet(key string) bool { _, ok := r.config.origins[key]; return ok }

func (r rules) applyHostname() {
	c := r.config
	if template.IsTemplate(c.Hostname) {
		r.renderHostname()
	}
	c.Hostname = strings.ToLower(c.Hostname)
}

func (r rules) applyMesh() {
	c := r.config
	switch c.P2P.Role {
	case "auto", "none":
		c.P2P.Role = ""
	case "control-plane", "server":
		c.P2P.Role = "master"
	}
	switch c.P2P.LogLevel {
	case "trace":
		c.P2P.LogLevel = "debug"
	case "dpanic", "panic", "fatal":
		c.P2P.LogLevel = "error"
	}
	c.P2P.NetworkToken = Secret(strings.TrimSpace(c.P2P.NetworkToken.Reveal()))

	if dht := "p2p.dht_enabled"; r.isSet(dht) {
		if r.isSet("p2p.disable_dht") && c.P2P.DisableDHT == c.P2P.dhtEnabled {
			r.Errorf(c.Origin(dht), dht, "contradicts p2p.disable_dht; keep only one of the two")
		}
		c.P2P.DisableDHT = !c.P2P.dhtEnabled
	}
	c.P2P.dhtEnabled = !c.P2P.DisableDHT

	r.applyMasters()

	if c.P2P.JoinOnly && r.isSet("p2p.minimum_nodes") && c.P2P.MinimumNodes == 1 {
		r.Errorf(c.Origin("p2p.join_only"), "p2p.join_only",
			"contradicts p2p.minimum_nodes: 1, which bootstraps a single-node site; keep only one of the two")
	}
	mayFound := r.isSet("p2p.network_token") && !c.P2P.JoinOnly
	if c.P2P.Role == "master" && mayFound && !r.isSet("p2p.minimum_nodes") {
		r.Warnf(c.Origin("p2p.role"), "p2p.role",
			"bootstrapping a site requires two machines by default; for a single-node cluster, add "+
				"p2p.minimum_nodes: 1")
	}
	mayHaveRole := c.P2P.Auto.Enable || c.P2P.Role != "" || len(c.Nodes) > 0
	if !mayHaveRole && r.isSet("p2p.network_token") {
		r.Warnf(c.Origin("p2p.auto.enable"), "p2p.auto.enable", "this node gets no role unless p2p.role is set")
	}
	if vpn := &c.P2P.VPN; !vpn.Create {
		if vpn.Use && r.isSet("p2p.vpn.use") {
			r.Errorf(c.Origin("p2p.vpn.use"), "p2p.vpn.use", "requires the VPN, but p2p.vpn.create is false; remove that key")
		}
		vpn.Use = false
	}
	if holder := reservedPorts[c.P2P.VPN.Port]; holder != "" {
		r.Errorf(c.Origin("p2p.vpn.port"), "p2p.vpn.port", "UDP port %d is used by %s; choose another port",
			c.P2P.VPN.Port, holder)
	}
}

// applyMasters reconciles p2p.masters with Kairos's keys, which count the masters in addition to the first.
func (r rules) applyMasters() {
	const total, additional, enable = "p2p.masters", "p2p.auto.ha.master_nodes", "p2p.auto.ha.enable"
	c, ha, key := r.config, &r.config.P2P.Auto.HA, additional
	if r.isSet(total) {
		switch n := c.P2P.masters; {
		case r.isSet(additional) && ha.MasterNodes != n-1:
			r.Errorf(c.Origin(total), total, "contradicts %s: %d, which means %d masters; keep only one of the two",
				additional, ha.MasterNodes, ha.MasterNodes+1)
		case r.isSet(enable) && !ha.Enable && n > 1:
			r.Errorf(c.Origin(total), total, "contradicts %s: false; keep only one of the two", enable)
		}
		ha.MasterNodes, key = c.P2P.masters-1, total
	}
	if !r.isSet(enable) {
		ha.Enable = r.isSet(additional) || c.P2P.masters > 1
	}
	c.P2P.masters = c.P2P.Masters()
	ha.MasterNodes = c.P2P.masters - 1
	switch n := c.P2P.masters; {
	case n == 2 && c.P2P.Witness == "":
		r.Errorf(c.Origin(key), key, "two masters require a witness: set p2p.witness, or use 1 or 3 masters")
	case n == 4 && key == total:
		r.Errorf(c.Origin(key), key, "4 masters tolerate no more failures than 3; use 3 or 5")
	case n == 4:
		r.Errorf(c.Origin(key), key, "counts additional masters, so 3 means 4 in total, which tolerates no more "+
			"failures than 3 masters do; use 2 or 4")
	}
}

func (r rules) applyK3s() {
	c := r.config
	if !r.isSet("k3s.enabled") {
		c.K3s.Enabled = c.P2P.NetworkToken != ""
	}
	r.checkK3sArgs("k3s.args", flags.Server, c.K3s.Args)
	r.checkK3sArgs("k3s-agent.args", flags.Agent, c.K3sAgent.Args)
	if c.K3s.EmbeddedRegistry && c.Upgrade.Release != "" {
		r.Warnf(c.Origin("k3s.embedded_registry"), "k3s.embedded_registry", "the site refuses upgrade.release if it is a "+
			"bundle, because any node could replace its images; remove this key to use one")
	}
	r.checkPodSecurity()
	r.checkProxies()
	r.checkK3sFiles("write_files", c.root.Get("write_files"))
	r.checkK3sFiles("stages", c.root.Get("stages"))
	if c.K3s.Enabled { // otherwise the user manages K3s
		r.warnK3sConflicts()
	}
	c.K3s.SHA256 = strings.ToLower(c.K3s.SHA256)
	if c.K3s.URL != "" && c.K3s.SHA256 == "" {
		r.Errorf(c.Origin("k3s.url"), "k3s.url", "requires k3s.sha256 to verify the download; set it to the output of `sha256sum`")
	}
}

// checkProxies warns if a proxy is set only for masters or only for workers, because the nodes in the other role cannot
// pull images.
func (r rules) checkProxies() {
	c := r.config
	if c.P2P.NetworkToken == "" && !r.siteWide {
		return
	}
	proxied := func(env Env) bool {
		for name := range env {
			if name = strings.ToUpper(name); strings.HasSuffix(name, "_PROXY") && !strings.HasSuffix(name, "NO_PROXY") {
				return true
			}
		}
		return false
	}
	const masters, workers = "k3s.env", "k3s-agent.env"
	switch onMasters, onWorkers := proxied(c.K3s.Env), proxied(c.K3sAgent.Env); {
	case onMasters == onWorkers:
	case onMasters && c.P2P.Role != "master":
		r.Warnf(c.Origin(masters), masters, "sets a proxy only on masters, but workers also pull images; set "+
			"it in %s too", workers)
	case onWorkers && c.P2P.Role != "worker" && !c.K3s.FromSite:
		r.Warnf(c.Origin(workers), workers, "sets a proxy only on workers, but masters also pull images; set "+
			"it in %s too", masters)
	}
}

// checkPrivateAPI rejects the setting where the port would stay open.
func (r rules) checkPrivateAPI() {
	const key = "p2p.private_api"
	c := r.config
	isFleetBase := r.isSet("p2p.users") || r.isSet("p2p.relays") // its sites get their tokens later
	switch {
	case !c.P2P.PrivateAPI:
	case c.IsStandalone() && !isFleetBase:
		r.Errorf(c.Origin(key), key, "requires the firewall, which a machine without p2p.network_token does not have; "+
			"set a token and p2p.minimum_nodes: 1")
	case !c.UsesMesh():
		r.Errorf(c.Origin(key), key, "requires the firewall, which a site with p2p.vpn.use: false does not have; "+
			"remove one of the two")
	case slices.ContainsFunc(c.P2P.TrustedNetworks(), func(n netip.Prefix) bool { return n.Bits() == 0 }):
		r.Errorf(c.Origin(key), key, "requires the firewall, but p2p.trusted_networks exempts every address; "+
			"list only the networks that need the API")
	}
}

func (r rules) applyKubeVIP() {
	v, enable, eip := &r.config.KubeVIP, "kubevip.enable", "kubevip.eip"
	if v.EIP.IsValid() && (!v.EIP.IsGlobalUnicast() || v.EIP.Zone() != "") {
		r.Errorf(r.config.Origin(eip), eip, "must be a unicast address on the masters' network")
	}
	switch {
	case !r.isSet(enable):
		v.Enable = v.EIP.IsValid()
	case v.Enable && !v.EIP.IsValid():
		r.Errorf(r.config.Origin(enable), enable, "requires kubevip.eip; set it to an unused address on the masters' network")
	case !v.Enable && v.EIP.IsValid():
		v.EIP = netip.Addr{}
	}
}

// checkMeshRange rejects a range that is too small for the site.
func (r rules) checkMeshRange() {
	const key = "p2p.vpn.range"
	c := r.config
	mesh := c.P2P.VPN.Range
	if !mesh.IsValid() {
		return
	}
	if hosts, nodes := 1<<(32-mesh.Bits())-2, max(c.P2P.MinimumNodes, c.P2P.Masters()); hosts < nodes {
		r.Errorf(c.Origin(key), key, "has %d addresses, fewer than the site's %d initial nodes; use a shorter prefix", hosts, nodes)
	}
}

// checkK3sNetworks reports the addresses that are in the range of pods or Services.
func (r rules) checkK3sNetworks() {
	const mesh, vip = "p2p.vpn.range", "kubevip.eip"
	c := r.config
	if c.P2P.Role == "worker" { // its configuration may omit the cluster's networks
		return
	}
	for _, flag := range slices.Sorted(maps.Keys(networkFlags)) {
		// An invalid range contains nothing, and checkArg reports it.
		network, _ := netip.ParsePrefix(cmp.Or(last(flags.Values(c.k3sFlags(true), flag)), flags.SharedDefaults[flag]))
		if network.Overlaps(c.P2P.VPN.Range) {
			r.Errorf(c.Origin(mesh), mesh, "overlaps %s, which K3s uses (%s); choose another range",
				network, flags.WithDashes(flag))
		}
		if c.K3s.Enabled && network.Contains(c.KubeVIP.EIP) {
			r.Warnf(c.Origin(vip), vip, "is in %s, which K3s uses, so the LAN overlaps that range; before the site is "+
				"created, set another %s in k3s.args", network, flags.WithDashes(flag))
		}
	}
}

func (r rules) checkInstall() {
	encrypted := "install.encrypted_partitions"
	if r.config.EncryptsDisk() && len(recoveryRecipients(r.config.Stages())) == 0 {
		r.WarnSeveref(r.config.Origin(encrypted), encrypted, "nobody could decrypt the recovery key; add an admin to "+
			"p2p.users, or a user in the group admin with an ssh-ed25519 or ssh-rsa key")
	}
	stagespec.CheckBindMounts(r.Report, r.config.Stages())
	cmdline := "install.grub_options.extra_cmdline"
	for word := range strings.FieldsSeq(r.config.Install.ExtraCmdline) {
		if name, _, _ := strings.Cut(word, "="); strings.HasPrefix(name, "rd.") {
			r.Warnf(r.config.Origin(cmdline), cmdline, "%s has no effect: Muster's initramfs does not support it; remove it",
				tree.SafeKey(name))
		}
	}
}

// applyUpgrade rejects a followed tag without a signing key: anyone who could move the tag would control what all sites
// run.
func (r rules) applyUpgrade() {
	const follow = "upgrade.follow"
	c, upgrade := r.config, &r.config.Upgrade
	_ = upgrade.Window.UnmarshalText([]byte(upgrade.window)) // the fields' checks have accepted these
	_ = upgrade.Strategy.MaxUnavailable.UnmarshalText([]byte(upgrade.maxUnavailable))
	upgrade.Strategy.LimitRate, _ = bandwidth.Parse(upgrade.limitRate)
	upgrade.Strategy.UndoOnFailure = upgrade.onFailure == "undo"
	upgrade.DrainTimeout = cmp.Or(rollout.DrainTimeout(upgrade.drainTimeout), rollout.DrainTimeoutOff)
	followsTag := upgrade.Follow != "" && upgrade.Follow != FollowSiteResource
	switch {
	case upgrade.Follow != "" && upgrade.Release != "":
		r.Errorf(c.Origin(follow), follow, "contradicts upgrade.release; name a release or follow a source, not both")
	case followsTag && c.root.Get("cosign-key") == nil:
		r.Errorf(c.Origin(follow), follow, "requires cosign-key, because automatic upgrades must be signed; "+
			"set it to the public key of `cosign generate-key-pair`")
	}
}

// makeStandalone configures a single-node cluster on the LAN address, like Kairos's quickstart.
func (c *Config) makeStandalone() {
	p := defaults().P2P
	p.NetworkID, p.LogLevel, p.LAN = c.P2P.NetworkID, c.P2P.LogLevel, c.P2P.LAN
	p.trustedNetworks = c.P2P.trustedNetworks
	p.masters = 1
	p.MinimumNodes, p.DisableDHT, p.dhtEnabled, p.VPN = 1, true, false, VPN{}
	c.P2P = p
}

// renderHostname renders a hostname template. If there is no machine to render it for, or rendering fails, the system's
// host name is kept.
func (r rules) renderHostname() {
	c := r.config
	var name string
	err := template.ErrUnresolved
	if c.stages.Machine != nil {
		if name, err = c.stages.Machine().RenderHostname(c.Hostname); err == nil && CheckHostname(name) != "" {
			err = errors.New(CheckHostname(name))
		}
		if err != nil {
			r.Warnf(c.Origin("hostname"), "hostname", "has no effect: the value %s", err)
		}
	}
	if c.Hostname = name; err != nil {
		c.Hostname = ""
		delete(c.origins, "hostname")
	}
}

// allowsLogin reports whether any user can log in, or with byKey, log in with an SSH key. It returns true if the stages
// are invalid.
func (c *Config) allowsLogin(byKey bool) bool {
	keys, err := c.Stages().SSHKeys()
	if len(keys) > 0 || err != nil { // an error was already reported
		return true
	}
	stages, _ := c.Stages().Steps() // as above
	for _, steps := range stages {
		for _, step := range steps {
			for _, user := range step.Users {
				if !byKey && user.PasswordHash != "" {
					return true
				}
			}
		}
	}
	return false
}

// checkLogins warns if SSH hardening leaves no user who can log in over SSH.
func (r rules) checkLogins() {
	if !r.config.Stages().SSHHardened() || r.config.allowsLogin(true) {
		return
	}
	key := "install.ssh_hardening"
	by := r.config.root.Get("install").Get("ssh_hardening")
	if by == nil {
		key = "ssh_pwauth"
		by = r.config.root.Get(key)
	}
	r.Warnf(by.Origin, key, "no user can log in over SSH; add ssh_authorized_keys to a user")
}
