package config

import (
	"fmt"
	"log/slog"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/config/tree"
)

// Config is the effective configuration of a node: every key of ours with its default applied. What each key means
// stands in the table of fields and in docs/CONFIG.md.
type Config struct {
	Hostname  string // empty: the system's, or muster-xxxxxxxx
	ConfigURL string
	CACerts   []string // PEM; authorities to trust beside the system's
	P2P       P2P
	K3s       K3s
	K3sAgent  K3s // Binary, URL, SHA256 and EmbeddedRegistry are K3s's alone
	KubeVIP   KubeVIP
	Upgrade   Upgrade
	Notify    Notify
	Install   Install

	root    *tree.Node        // merged, foreign blocks included
	stages  steps.Stages      // but for their Root, which is root
	origins map[string]Origin // of every key of ours that somebody wrote; map keys as "k3s.env.NAME"

	incomplete bool
	resolved   bool // what config_url names is in it, for all machines (Whole)
}

// Stages returns what yip is to do on this machine, and when.
func (c *Config) Stages() steps.Stages {
	stages := c.stages
	stages.Root = c.root
	return stages
}

var ipv4Pattern = regexp.MustCompile(`\b\d{1,3}(\.\d{1,3}){3}\b`)

// ExternalAddrs are the IPv4 addresses that this machine is to reach beside those of other nodes: of proxies, the datastore, and
// whoever has K3s or more configuration.
func (c *Config) ExternalAddrs() (all []netip.Addr) {
	texts := []string{c.ConfigURL, c.K3s.URL, c.P2P.Auto.HA.ExternalDB.Reveal()}
	for _, env := range []Env{c.K3s.Env, c.K3sAgent.Env} {
		for name, value := range env {
			if name = strings.ToUpper(name); name == "HTTP_PROXY" || name == "HTTPS_PROXY" || name == "CONTAINERD_HTTPS_PROXY" {
				texts = append(texts, value)
			}
		}
	}
	for _, text := range texts {
		for _, found := range ipv4Pattern.FindAllString(text, maxExternalAddrs) {
			if ip, err := netip.ParseAddr(found); err == nil && !slices.Contains(all, ip) {
				all = append(all, ip)
			}
		}
	}
	slices.SortFunc(all, netip.Addr.Compare) // a map has no order, and what a node says of itself is to stay the same
	return all[:min(len(all), maxExternalAddrs)]
}

// maxExternalAddrs bounds what a node tells the others of them.
const maxExternalAddrs = 8

// Incomplete reports whether a remote configuration is missing: its server has not given it, and never had before.
func (c *Config) Incomplete() bool { return c.incomplete }

// IsStandalone reports whether this machine is to be a cluster by itself: K3s is wanted, and there is no network to join.
func (c *Config) IsStandalone() bool { return c.K3s.Enabled && c.P2P.NetworkToken == "" }

// UsesMesh tells whether Kubernetes uses the mesh's addresses.
func (c *Config) UsesMesh() bool { return c.P2P.VPN.Create && c.P2P.VPN.Use }

// P2P is the block that makes a machine a node of a site.
type P2P struct {
	NetworkToken Secret // empty: this machine is in no mesh
	NetworkID    string
	Role         string // "master", "worker", or empty: the site decides
	DNS          bool
	LogLevel     string // "debug", "info", "warn" or "error"
	DisableDHT   bool
	MinimumNodes int
	JoinOnly     bool
	ReplaceAfter time.Duration
	Bootstrap    []string // see address.ParseBootstrap
	DHTBootstrap []string // multiaddrs with a peer ID; empty: the public ones
	DynamicRoles bool
	LAN          []string // names of interfaces, and networks; empty: all
	VPN          VPN
	Auto         Auto

	PromoteUnapproved bool
	Witness           Secret // the line of one, see witness.ParseSpec; empty: none

	dhtEnabled bool // the opposite of DisableDHT, as Kairos 4 writes it
}

// LogValue keeps tokens and environment out of logs.
func (p P2P) LogValue() slog.Value {
	return slog.GroupValue(slog.String("network_id", p.NetworkID), slog.String("role", p.Role),
		slog.Int("minimum_nodes", p.MinimumNodes))
}

// VPN says whether there is a data plane and who uses it. Use is never true without Create.
type VPN struct {
	Create bool
	Use    bool
	Port   int // UDP
	Env    Env // EdgeVPN's, without effect
}

// Auto is the coordinated choice of roles.
type Auto struct {
	Enable bool
	HA     HA
}

// HA asks for several masters.
type HA struct {
	Enable      bool
	MasterNodes int    // additional masters: the total is one more
	ExternalDB  Secret // K3s's datastore endpoint in place of etcd; empty: etcd
}

// Masters is how many masters the site wants in all: 1, 2, 3 or 5.
func (p P2P) Masters() int {
	if !p.Auto.HA.Enable {
		return 1
	}
	return 1 + p.Auto.HA.MasterNodes
}

// K3s is what the user wants of K3s as a server (k3s) or as an agent (k3s-agent).
type K3s struct {
	Enabled          bool
	Args             Args
	Env              Env
	ReplaceArgs      bool
	ReplaceEnv       bool // nothing reads it
	EmbeddedRegistry bool
	FromSite         bool   // see WorkerPart
	Binary           string // absolute path
	URL              string // http or https; SHA256 is set too
	SHA256           string // 64 lower-case hexadecimal digits
}

// LogValue keeps arguments and environment out of logs.
func (k K3s) LogValue() slog.Value {
	return slog.GroupValue(slog.Bool("enabled", k.Enabled), slog.Int("args", len(k.Args)), slog.Int("env", len(k.Env)))
}

// KubeVIP is a virtual address for the API server.
type KubeVIP struct {
	Enable    bool
	EIP       netip.Addr // invalid: none, as with Enable off
	Interface string
}

// Upgrade is the part of the upgrade block that is ours. Kairos's keys are kept: Config.Block("upgrade", …).
type Upgrade struct {
	HealthDeadline time.Duration
	Tries          int
	Follow         string // oci:NAME:TAG
}

// Install is what an installer does with an empty machine (docs/install.md).
type Install struct {
	Auto                bool
	Device              string   // "auto", or a name of the disk, in which * stands for any letters
	Wipe                []string // names of disks whose data may be lost
	Reboot              bool     // when it is done; PowerOff comes first
	PowerOff            bool
	Partitions          Partitions
	EncryptedPartitions []string // labels of partitions
	ExtraCmdline        string   // appended to every kernel command line
}

// Partitions are how large those of the disk are at least, in MiB.
type Partitions struct{ OEM, Recovery, State, Persistent int }

// Block decodes the merged block of that name, foreign or ours, into a value with yaml tags. It returns false when
// nobody wrote the block.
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

// ForeignBlocks names the blocks that are not ours, or of which some keys are not, in the order of their first appearance.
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

// Origin says who wrote the value of a dotted key of ours; the zero Origin is the default.
func (c *Config) Origin(key string) Origin { return c.origins[key] }

// String never shows values; see Redacted.
func (c *Config) String() string {
	return fmt.Sprintf("config (%d keys written, %d foreign blocks)", len(c.origins), len(c.ForeignBlocks()))
}

// LogValue keeps the whole configuration out of logs.
func (c *Config) LogValue() slog.Value { return slog.StringValue(c.String()) }

// Bool is true or false as people write it, for [Config.Block]: to YAML "true" in quotes is text.
type Bool bool

// UnmarshalYAML refuses what is no switch.
func (s *Bool) UnmarshalYAML(n *yaml.Node) error {
	on, ok := tree.ParseBool(n.Value)
	if n.Kind != yaml.ScalarNode || !ok {
		return fmt.Errorf("line %d: it must be true or false", n.Line)
	}
	*s = Bool(on)
	return nil
}
