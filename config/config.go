package config

import (
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Config is the effective configuration of a node, with defaults applied. The keys are documented in musterFields and
// docs/reference/configuration.md.
type Config struct {
	Hostname  string // empty: the system's, or muster-N
	Nodes     roles.NodeTable
	ConfigURL string
	CACerts   []string // PEM; CAs to trust in addition to the system's
	P2P       P2P
	K3s       K3s
	K3sAgent  K3s // does not use Binary, URL, SHA256, EmbeddedRegistry or PodSecurity
	KubeVIP   KubeVIP
	Upgrade   Upgrade
	Notify    Notify
	Install   Install
	DataDisk  DataDisk

	Applications Applications

	root    *tree.Node        // merged, foreign blocks included
	stages  stagespec.Stages  // without Root, which Stages fills in
	origins map[string]Origin // of every key that is set; map keys as "k3s.env.NAME"

	incomplete bool
	resolved   bool // config_url is merged in for all machines; see Resolve
}

// Stages returns the stages that yip runs on this machine.
func (c *Config) Stages() stagespec.Stages {
	stages := c.stages
	stages.Root = c.root
	return stages
}

// Incomplete reports whether a remote configuration could not be fetched and has no cached copy.
func (c *Config) Incomplete() bool { return c.incomplete }

// IsStandalone reports whether this machine is a single-node cluster: K3s is enabled and there is no network token.
func (c *Config) IsStandalone() bool { return c.K3s.Enabled && c.P2P.NetworkToken == "" }

// UsesMesh reports whether Kubernetes uses the mesh addresses.
func (c *Config) UsesMesh() bool { return c.P2P.VPN.Create && c.P2P.VPN.Use }

// P2P is the p2p block, which makes a machine a node of a site.
type P2P struct {
	NetworkToken Secret // empty: this machine is in no mesh
	NetworkID    string
	Role         string // "master", "worker", or empty for automatic assignment
	DNS          bool
	LogLevel     string // "debug", "info", "warn" or "error"
	DisableDHT   bool
	MinimumNodes int
	JoinOnly     bool
	ReplaceAfter time.Duration
	Bootstrap    []string // see address.ParseBootstrap
	DHTBootstrap []string // multiaddrs with a peer ID; empty: the public ones
	Relays       Relays
	Users        RemoteUsers
	DynamicRoles bool
	LAN          []string // interface names and CIDRs; empty: all
	VPN          VPN
	Auto         Auto

	FailoverAfter time.Duration // zero: off
	Join          string        // a roles.JoinPolicy
	Witness       string        // see witness.ParseSpec; empty: none
	PrivateAPI    bool

	masters         int // see Masters
	trustedNetworks []string
	dhtEnabled      bool // the opposite of DisableDHT, as Kairos 4 writes it
}

// TrustedNetworks returns the networks to which the firewall does not apply.
func (p P2P) TrustedNetworks() (all []netip.Prefix) {
	for _, text := range p.trustedNetworks {
		if network, err := netip.ParsePrefix(text); err == nil { // validation reports the others
			all = append(all, network)
		}
	}
	return all
}

// LogValue keeps tokens and environment out of logs.
func (p P2P) LogValue() slog.Value {
	return slog.GroupValue(slog.String("network_id", p.NetworkID), slog.String("role", p.Role),
		slog.Int("minimum_nodes", p.MinimumNodes))
}

// VPN configures the data plane. Use implies Create.
type VPN struct {
	Create bool
	Use    bool
	Port   int          // UDP
	Range  netip.Prefix // the zero Prefix: chosen when the site is founded
	Env    Env          // EdgeVPN's variables; ignored
}

// Auto configures automatic role assignment.
type Auto struct {
	Enable bool
	HA     HA
}

// HA configures a control plane with several masters.
type HA struct {
	Enable      bool
	MasterNodes int    // additional masters: the total is one more
	ExternalDB  Secret // K3s's datastore endpoint; empty: embedded etcd
}

// Masters returns the desired total number of masters: 1, 2, 3 or 5.
func (p P2P) Masters() int {
	if !p.Auto.HA.Enable {
		return 1
	}
	return 1 + p.Auto.HA.MasterNodes
}

// K3s configures the K3s server (block k3s) or agent (block k3s-agent).
type K3s struct {
	Enabled          bool
	Args             Args
	Env              Env
	ReplaceArgs      bool // ignored
	ReplaceEnv       bool // ignored
	EmbeddedRegistry bool
	PodSecurity      string // see HasPodSecurity
	FromSite         bool   // see WorkerPart
	Binary           string // absolute path
	URL              string // http or https; SHA256 is set too
	SHA256           string // 64 lower-case hexadecimal digits
}

// HasPodSecurity reports whether pods must meet the baseline standard, and get the default seccomp profile.
func (k K3s) HasPodSecurity() bool { return k.PodSecurity == "baseline" }

// LogValue keeps arguments and environment out of logs.
func (k K3s) LogValue() slog.Value {
	return slog.GroupValue(slog.Bool("enabled", k.Enabled), slog.Int("args", len(k.Args)), slog.Int("env", len(k.Env)))
}

// KubeVIP configures the site's virtual IP.
type KubeVIP struct {
	Enable    bool
	EIP       netip.Addr // the zero Addr if Enable is false
	Interface string
}

// Upgrade holds Muster's keys of the upgrade block. Read Kairos's keys with [Config.Block].
type Upgrade struct {
	HealthDeadline time.Duration
	Tries          int
	Window         rollout.Window
	window         string // as written
	DrainTimeout   rollout.DrainTimeout
	drainTimeout   time.Duration // 0 is off
	RingWait       time.Duration // only `muster fleet apply` acts on it
	Release        string        // [oci:]NAME or ocifile:PATH
	Follow         string        // [oci:]NAME:TAG, or FollowSiteResource
	Strategy       rollout.Strategy
	Gates          rollout.Gates

	maxUnavailable, limitRate, onFailure string // as written
}

// FollowSiteResource is the value of upgrade.follow that selects the Site resource in Kubernetes.
const FollowSiteResource = "site-resource"

// Install configures the installation on an empty machine (docs/guides/install.md).
type Install struct {
	Auto                bool
	Device              string   // "auto", or a device path with optional * wildcards
	Wipe                []string // disks that may be overwritten
	Reboot              bool     // after installation; PowerOff takes precedence
	PowerOff            bool
	Partitions          Partitions
	EncryptedPartitions []string // labels of partitions
	ExtraCmdline        string   // appended to every kernel command line
	MenuPassword        Secret   // hash from grub-mkpasswd-pbkdf2; empty if nothing unlocks the boot menu
	TrustConfigDrive    bool     // see TrustsConfigDrive
}

// Partitions holds the minimum partition sizes, in MiB.
type Partitions struct{ OEM, Recovery, State, Persistent int }

// Block decodes the merged block with the given name into a value with yaml tags. It returns false if the block is
// absent.
func (c *Config) Block(name string, into any) (bool, error) {
	n := c.root.Get(name)
	if n.IsNull() {
		return false, nil
	}
	if err := n.YAML().Decode(into); err != nil {
		_, text := tree.ExplainError(err)
		return true, fmt.Errorf("decode block %s (%s): %s", name, n.Origin, text)
	}
	return true, nil
}

// KairosUpgrade holds Kairos's keys of the upgrade block, which only an upgrade of the OS reads.
type KairosUpgrade struct {
	System   struct{ Source, URI string }
	Recovery struct{ Source, URI string } `yaml:"recovery-system"`
	Insecure Bool                         `yaml:"allow-insecure-registries"`
	Reboot   Bool
}

// KairosUpgrade decodes those keys.
func (c *Config) KairosUpgrade() (keys KairosUpgrade, err error) {
	_, err = c.Block("upgrade", &keys)
	return keys, err
}

// ForeignBlocks returns the names of the blocks that Muster decodes partly or not at all, in order of first appearance.
func (c *Config) ForeignBlocks() []string {
	var names []string
	if c.root != nil {
		for _, e := range c.root.Entries {
			ours := keyTree.children[e.Key]
			isForeign := func(below tree.Entry) bool { return ours.children[below.Key] == nil }
			if ours == nil || (e.Key == "install" && slices.ContainsFunc(e.Value.Entries, isForeign)) {
				names = append(names, e.Key)
			}
		}
	}
	return names
}

// Origin returns where a dotted key was set, or the zero Origin if it has its default value.
func (c *Config) Origin(key string) Origin { return c.origins[key] }

// String never shows values; see Redacted.
func (c *Config) String() string {
	return fmt.Sprintf("config (%d keys set, %d foreign blocks)", len(c.origins), len(c.ForeignBlocks()))
}

// LogValue keeps the whole configuration out of logs.
func (c *Config) LogValue() slog.Value { return slog.StringValue(c.String()) }

// Bool is a boolean for [Config.Block] that also accepts quoted values, which YAML treats as strings.
type Bool bool

// UnmarshalYAML accepts the values that [tree.ParseBool] does.
func (s *Bool) UnmarshalYAML(n *yaml.Node) error {
	on, ok := tree.ParseBool(n.Value)
	if n.Kind != yaml.ScalarNode || !ok {
		return fmt.Errorf("line %d: must be true or false", n.Line)
	}
	*s = Bool(on)
	return nil
}
