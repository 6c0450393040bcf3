package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"path"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/registrykeys"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
)

// An invalid setting makes K3s exit on every start, so that no node of the site becomes Ready. Most findings in this
// file are nevertheless warnings rather than errors, because the settings may never apply to this machine's K3s.

// checkK3sArgs validates the user's command-line arguments for K3s.
func (r rules) checkK3sArgs(key, command string, args []string) {
	at := r.config.Origin(key)
	if slices.ContainsFunc(args, hasUnicodeDash) {
		r.Errorf(at, key, "a flag starts with a typographic dash; replace it with two hyphens")
		return
	}
	words, err := flags.SplitArgs(args)
	if err != nil {
		return // already reported
	}
	parsedFlags, stray := flags.Parse(words)
	if len(words) > 0 && (words[0] == flags.Server || words[0] == flags.Agent) { // k3OS required the subcommand
		r.Warnf(at, key, "starts with a K3s subcommand, so K3s ignores the flags after it; remove %s. The flags for "+
			"server belong in k3s.args, those for agent in k3s-agent.args, and p2p.role selects a machine's role", words[0])
	} else if stray {
		r.Warnf(at, key, "K3s ignores everything after a positional argument; quote values that contain spaces, and "+
			"repeat the flag for each value, as in --disable=traefik --disable=servicelb")
	}
	for _, flag := range parsedFlags {
		if !slices.Contains(flags.Names(command), flag.Name) {
			r.Warnf(at, key, "%s: %s", tree.SafeKey(flags.WithDashes(flag.Name)), describeUnknownFlag(command, flag.Name))
		}
	}
	r.checkFlagValues(at, key, parsedFlags)
}

// describeUnknownFlag returns the message for a flag that a K3s subcommand does not have.
func describeUnknownFlag(command, name string) string {
	if command == flags.Agent && slices.Contains(flags.Names(flags.Server), name) {
		return "K3s exits on workers because this is a server-only flag; move it to k3s.args"
	}
	suggestion, ok := tree.Nearest(name, flags.Names(command))
	if name == "no-deploy" { // the former name of --disable
		suggestion, ok = "disable", true
	}
	if ok {
		return "K3s has no such flag; did you mean " + flags.WithDashes(suggestion) + "?"
	}
	return "K3s " + flags.Version + " has no such flag; remove it, or see `k3s " + command + " --help`"
}

// describeMisplacedFlag returns the message for a top-level key that comes from K3s's own config.yaml, or "" for any other.
func describeMisplacedFlag(name string) string {
	switch reason, isReserved := flags.Reserved[name]; {
	case isReserved:
		return "it is a K3s flag that Muster reserves: " + reason
	case slices.Contains(flags.Names(flags.Agent), name):
		return "it is a K3s flag; write " + flags.WithDashes(name) + "=VALUE in k3s.args for masters, and in k3s-agent.args for workers"
	case slices.Contains(flags.Names(flags.Server), name):
		return "it is a K3s flag; write " + flags.WithDashes(name) + "=VALUE in k3s.args"
	}
	return ""
}

// checkFlagValues validates flag values, from the command line or from K3s's config file.
func (r rules) checkFlagValues(at Origin, key string, parsedFlags []flags.Flag) {
	c := r.config
	meshed := c.P2P.NetworkToken != ""
	onMesh := meshed && c.P2P.VPN.Use
	wireGuardPortTaken := meshed && c.P2P.VPN.Create && c.P2P.VPN.Port == 51820
	switch backend := last(flags.Values(parsedFlags, "flannel-backend")); {
	case backend == "wireguard-native" && wireGuardPortTaken:
		r.Errorf(at, key,
			"--flannel-backend=wireguard-native conflicts with the mesh's WireGuard port (p2p.vpn.port); remove it "+
				"if p2p.vpn.use is on, because the mesh then encrypts pod traffic, and otherwise choose another p2p.vpn.port")
	case backend == "host-gw" && onMesh:
		r.Warnf(at, key,
			"--flannel-backend=host-gw does not work over the mesh, which routes only node addresses; pods cannot "+
				"reach pods on other nodes. Remove it, or set p2p.vpn.use: false for a trusted LAN")
	}
	replacesKubeProxy := last(flags.Values(parsedFlags, "disable-kube-proxy")) == "true"
	if replacesKubeProxy && onMesh && len(c.P2P.trustedNetworks) == 0 {
		r.Warnf(at, key, "with --disable-kube-proxy, the firewall drops traffic to NodePorts and LoadBalancers unless the "+
			"clients' network is in p2p.trusted_networks, which opens every pod and Service, VXLAN and the kubelet to "+
			"that network; keep kube-proxy to avoid that")
	}
	for _, flag := range slices.Sorted(maps.Keys(networkFlags)) {
		value := last(flags.Values(parsedFlags, flag))
		network, err := netip.ParsePrefix(value)
		switch { // K3s exits if their IP family differs from the node address's
		case strings.Contains(value, ","):
			r.Errorf(at, key, "%s must be a single CIDR because dual-stack is not supported; specify only "+
				"the IPv4 range",
				flags.WithDashes(flag))
		case err == nil && network.Addr().Is6() && onMesh:
			r.Errorf(at, key, "%s must be an IPv4 CIDR because mesh addresses are IPv4; remove it for the default range", flags.WithDashes(flag))
		}
	}
	for _, label := range flags.Labels(parsedFlags) {
		if problem := checkNodeLabel(label); problem != "" {
			r.Warnf(at, key, "%s", problem)
		}
	}
	for _, flag := range parsedFlags {
		if file := referencedFile(flag); file != "" && !r.mayExist(file) {
			r.Warnf(at, key, "%s refers to %s, which this configuration does not create; K3s exits if the "+
				"file is missing. Add it to write_files",
				flags.WithDashes(flag.Name), file)
		}
	}
}

// checkPodSecurity rejects a second admission configuration, because the API server reads only one.
func (r rules) checkPodSecurity() {
	const key, flag = "k3s.pod_security", "admission-control-config-file"
	setsFile := func(arg string) bool { return strings.HasPrefix(strings.TrimLeft(arg, "-"), flag+"=") }
	if c := r.config; c.K3s.HasPodSecurity() && slices.ContainsFunc(flags.Values(c.k3sFlags(true), "kube-apiserver-arg"), setsFile) {
		r.Errorf(c.Origin(key), key, "baseline would replace your %s; set privileged, and configure PodSecurity in that file", flag)
	}
}

func last(values []string) string {
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}

// referencedFile returns the file that a flag makes K3s or one of its components read, or "".
func referencedFile(flag flags.Flag) string {
	name, value := flag.Name, flag.Value
	if strings.HasSuffix(name, "-arg") {
		name, value, _ = strings.Cut(strings.TrimLeft(value, "-"), "=")
	}
	isConfig := name == "config" || strings.HasSuffix(name, "-config") || strings.HasSuffix(name, "-conf")
	isInput := strings.HasSuffix(name, "file") && name != "log-file"
	if reads := isConfig || isInput; !reads || !path.IsAbs(value) {
		return ""
	}
	return path.Clean(value)
}

// systemDirs contain files that come with the image or are created at run time.
var systemDirs = []string{"/usr/", "/run/", "/var/lib/", "/proc/", "/sys/"}

// mayExist reports whether a file exists on this machine, or might exist on a machine with this configuration.
func (r rules) mayExist(file string) bool {
	if slices.ContainsFunc(systemDirs, func(dir string) bool { return strings.HasPrefix(file, dir) }) {
		return true
	}
	if _, err := os.Stat(file); err == nil {
		return true
	}
	found := false
	for _, key := range fileWritingBlocks {
		found = found || mentionsFile(r.config.root.Get(key), file)
	}
	return found
}

// fileWritingBlocks are the blocks that can create files.
var fileWritingBlocks = []string{"write_files", "stages", "runcmd", "bootcmd", "install", "bundles"}

// mentionsFile reports whether n mentions the file, or mentions its directory in a command that might create it.
func mentionsFile(n *tree.Node, file string) bool {
	if n == nil {
		return false
	}
	if isFileEntry(n) { // its content creates no other file
		return stringAt(n, "path") == file
	}
	dir := path.Dir(file)
	mentionsDir := dir != "/etc" && dir != "/" && strings.Contains(n.Text, dir)
	if mentionsDir || strings.Contains(n.Text, file) {
		return true
	}
	return slices.ContainsFunc(n.Items, func(item *tree.Node) bool { return mentionsFile(item, file) }) ||
		slices.ContainsFunc(n.Entries, func(e tree.Entry) bool { return e.Key != "directories" && mentionsFile(e.Value, file) })
}

func isFileEntry(n *tree.Node) bool { return n.Get("path") != nil && n.Get("content") != nil }

func stringAt(n *tree.Node, key string) string {
	if value := n.Get(key); value != nil {
		return value.Text
	}
	return ""
}

const (
	k3sDir       = "/etc/rancher/k3s/"   // K3s's configuration files
	manifestsDir = upstream.ManifestsDir // manifests that K3s deploys automatically
)

// checkK3sFiles validates the K3s files that the configuration writes under n, the value of key.
func (r rules) checkK3sFiles(key string, n *tree.Node) {
	if n == nil {
		return
	}
	for _, e := range n.Entries {
		r.checkK3sFiles(key+"."+tree.SafeKey(e.Key), e.Value)
	}
	for i, item := range n.Items {
		r.checkK3sFiles(fmt.Sprintf("%s[%d]", key, i), item)
	}
	if !isFileEntry(n) || stringAt(n, "encoding") != "" || template.IsTemplate(stringAt(n, "content")) {
		return
	}
	at, text, key := n.Get("content").Origin, []byte(stringAt(n, "content")), key+".content"
	switch file := path.Clean(stringAt(n, "path")); {
	case file == k3sDir+"registries.yaml":
		if err := yaml.Unmarshal(text, &registriesConfig{}); err != nil {
			line, problem := tree.ExplainError(err)
			if typed := (*yaml.TypeError)(nil); errors.As(err, &typed) {
				problem = "endpoint must be a list, and auth and tls must be maps"
			}
			r.WarnSeveref(at, key, "K3s will exit because of line %d of this file: %s", line, problem)
		} else {
			r.warnIgnoredRegistryKeys(at, key, text)
		}
	case !r.config.K3s.Enabled: // the user manages K3s, but Muster still reads registries.yaml for OS images
	case flags.IsConfigFile(file):
		r.checkK3sConfigFile(at, key, text)
	case path.Dir(file) == manifestsDir:
		for all := yaml.NewDecoder(bytes.NewReader(text)); ; {
			err := all.Decode(new(yaml.Node))
			if err != nil && !errors.Is(err, io.EOF) {
				line, problem := tree.ExplainError(err)
				r.Warnf(at, key, "K3s will not deploy this manifest because line %d is %s", line, problem)
			}
			if err != nil {
				return
			}
		}
	case path.Dir(file)+"/" == k3sDir && path.Ext(file) == ".yml":
		r.Warnf(at, key, "K3s ignores this file; its name must end in .yaml")
	}
}

// registriesConfig is K3s's registries.yaml (docs.k3s.io/installation/private-registry).
type registriesConfig struct {
	Mirrors map[string]struct {
		Endpoint []string
		Rewrite  map[string]string
	}
	Configs map[string]struct {
		Auth struct {
			Username, Password, Auth string
			Token                    string `yaml:"identity_token"`
		}
		TLS struct {
			CA       string `yaml:"ca_file"`
			Cert     string `yaml:"cert_file"`
			Key      string `yaml:"key_file"`
			Insecure any    `yaml:"insecure_skip_verify"`
		}
	}
}

// warnIgnoredRegistryKeys warns about entries that K3s silently ignores. Pulls then use the wrong registry or lack
// credentials (k3s#10135).
func (r rules) warnIgnoredRegistryKeys(at Origin, key string, text []byte) {
	var read registriesConfig
	for _, problem := range registrykeys.Ignored(text, &read) {
		r.Warnf(at, key, "%s", problem)
	}
	for _, name := range slices.Concat(slices.Sorted(maps.Keys(read.Mirrors)), slices.Sorted(maps.Keys(read.Configs))) {
		if strings.Contains(name, "://") {
			r.Warnf(at, key, "K3s ignores registries that are named by a URL; use only the host and port")
		}
	}
}

// checkK3sConfigFile validates the flags in K3s's config.yaml. Servers ignore unknown flags, but agents exit
// (k3s#6565).
func (r rules) checkK3sConfigFile(at Origin, key string, text []byte) {
	parsedFlags, err := flags.ParseFile(text)
	if err != nil {
		line, _ := tree.ExplainError(err)
		r.WarnSeveref(at, key, "K3s will exit because line %d of this file is not a YAML map of flags to values; "+
			"write each as in `disable: [traefik]`", line)
		return
	}
	workers := r.config.P2P.NetworkToken != "" && r.config.P2P.Role != "master"
	for _, flag := range parsedFlags {
		name := flag.Name
		switch reason, reserved := flags.Reserved[name]; {
		case reserved:
			r.Errorf(at, key, "%s is reserved and must be removed: %s", name, reason)
		case !slices.Contains(flags.Names(flags.Server), name):
			r.Warnf(at, key, "%s: %s", tree.SafeKey(name), describeUnknownFlag(flags.Server, name))
		case workers && !slices.Contains(flags.Names(flags.Agent), name):
			r.Warnf(at, key, "%s: %s", name, describeUnknownFlag(flags.Agent, name))
		}
	}
	r.checkFlagValues(at, key, parsedFlags)
}
