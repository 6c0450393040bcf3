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

	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/config/template"
	"github.com/muster-edge/muster/internal/config/tree"
	"github.com/muster-edge/muster/node/k3s/flags"
)

// What K3s does not take ends it on each start, so that no node of the site becomes Ready. Most of it is warned of and not
// refused: a machine whose K3s never has these settings may run with them.

// arguments judges what a person gives K3s on its command line.
func (r rules) arguments(key, command string, args []string) {
	at := r.config.Origin(key)
	if slices.ContainsFunc(args, longDash) {
		r.Refuse(at, key, "begins a flag with a long dash, as word processors make it: type two hyphens")
		return
	}
	words, err := flags.Words(args)
	if err != nil {
		return // refused already
	}
	given, stray := flags.Read(words)
	if len(words) > 0 && (words[0] == flags.Server || words[0] == flags.Agent) { // k3OS wanted it there
		r.Warn(at, key, "begins with a command of K3s's, and K3s reads no flag behind it: leave the word %s out", words[0])
	} else if stray {
		r.Warn(at, key, "K3s does not read what follows a word that belongs to no flag: put a value with a space in "+
			"quotes, and repeat the flag for each value, as in --disable=traefik --disable=servicelb")
	}
	for _, flag := range given {
		if !slices.Contains(flags.Names(command), flag.Name) {
			r.Warn(at, key, "%s: %s", tree.ShowKey(flags.Dashes(flag.Name)), noFlag(command, flag.Name))
		}
	}
	r.settings(at, key, given)
}

// noFlag says what is wrong with a flag that a command of K3s does not have.
func noFlag(command, name string) string {
	if command == flags.Agent && slices.Contains(flags.Names(flags.Server), name) {
		return "K3s ends on a worker, for only servers have this flag; write it under k3s.args"
	}
	meant, ok := tree.Nearest(name, flags.Names(command))
	if name == "no-deploy" { // as it was called for years
		meant, ok = "disable", true
	}
	if ok {
		return "K3s has no such flag; did you mean " + flags.Dashes(meant) + "?"
	}
	return "K3s " + flags.Version + " has no such flag"
}

// settings judges the values of flags, wherever they are written.
func (r rules) settings(at Origin, key string, given []flags.Flag) {
	c := r.config
	meshed := c.P2P.NetworkToken != ""
	switch backend := last(flags.Values(given, "flannel-backend")); {
	case backend == "wireguard-native" && c.P2P.VPN.Create && c.P2P.VPN.Port == 51820 && meshed:
		r.Refuse(at, key,
			"--flannel-backend=wireguard-native needs the port that the mesh has (p2p.vpn.port); the mesh encrypts already")
	case backend == "host-gw" && c.P2P.VPN.Use && meshed:
		r.Warn(at, key,
			"--flannel-backend=host-gw does not pass the mesh, which carries nodes' addresses only: pods reach none on another node")
	}
	for _, flag := range slices.Sorted(maps.Keys(networkFlags)) {
		value := last(flags.Values(given, flag))
		network, err := netip.ParsePrefix(value)
		switch { // K3s ends at each start where these and the node's address differ in their families
		case strings.Contains(value, ","):
			r.Refuse(at, key, "%s must be one network: Kubernetes knows a node by one address; name the IPv4 one alone",
				flags.Dashes(flag))
		case err == nil && network.Addr().Is6() && c.P2P.VPN.Use && meshed:
			r.Refuse(at, key, "%s must be an IPv4 network: nodes have IPv4 addresses on the mesh", flags.Dashes(flag))
		}
	}
	for _, label := range labelsIn(given) {
		if wrong := wrongLabel(label); wrong != "" {
			r.Warn(at, key, "%s", wrong)
		}
	}
	for _, flag := range given {
		if file := fileOf(flag); file != "" && !r.comes(file) {
			r.Warn(at, key, "%s names %s, which this configuration does not write: K3s ends on a machine that does not have it",
				flags.Dashes(flag.Name), file)
		}
	}
}

func last(values []string) string {
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}

// fileOf is the file that a flag has K3s, or a part of it, read; "" if it names none.
func fileOf(flag flags.Flag) string {
	name, value := flag.Name, flag.Value
	if strings.HasSuffix(name, "-arg") {
		name, value, _ = strings.Cut(strings.TrimLeft(value, "-"), "=")
	}
	reads := name == "config" || strings.HasSuffix(name, "-config") || strings.HasSuffix(name, "-conf") ||
		strings.HasSuffix(name, "file") && name != "log-file"
	if !reads || !path.IsAbs(value) {
		return ""
	}
	return path.Clean(value)
}

// madeThere are folders whose files come with the image, or while the machine runs.
var madeThere = []string{"/usr/", "/run/", "/var/lib/", "/proc/", "/sys/"}

// comes tells whether a file is on this machine, or may come to be on one with this configuration.
func (r rules) comes(file string) bool {
	if slices.ContainsFunc(madeThere, func(folder string) bool { return strings.HasPrefix(file, folder) }) {
		return true
	}
	if _, err := os.Stat(file); err == nil {
		return true
	}
	found := false
	for _, key := range doing {
		found = found || mentions(r.config.root.Get(key), file)
	}
	return found
}

// doing are the blocks that may make files.
var doing = []string{"write_files", "stages", "runcmd", "bootcmd", "install", "bundles"}

// mentions tells whether a text names a file, or its folder in a command that may fill it.
func mentions(n *tree.Node, file string) bool {
	if n == nil {
		return false
	}
	if isFile(n) { // its text makes no other
		return textOf(n, "path") == file
	}
	folder := path.Dir(file)
	return strings.Contains(n.Text, file) || folder != "/etc" && folder != "/" && strings.Contains(n.Text, folder) ||
		slices.ContainsFunc(n.Items, func(item *tree.Node) bool { return mentions(item, file) }) ||
		slices.ContainsFunc(n.Entries, func(e tree.Entry) bool { return e.Key != "directories" && mentions(e.Value, file) })
}

func isFile(n *tree.Node) bool { return n.Get("path") != nil && n.Get("content") != nil }

func textOf(n *tree.Node, key string) string {
	if value := n.Get(key); value != nil {
		return value.Text
	}
	return ""
}

const (
	k3sDir       = "/etc/rancher/k3s/"                     // K3s looks here for files of its own …
	manifestsDir = "/var/lib/rancher/k3s/server/manifests" // … and here for what it deploys
)

// ownFiles judges those that the configuration writes below n, the value of key.
func (r rules) ownFiles(key string, n *tree.Node) {
	if n == nil {
		return
	}
	for _, e := range n.Entries {
		r.ownFiles(key+"."+tree.ShowKey(e.Key), e.Value)
	}
	for i, item := range n.Items {
		r.ownFiles(fmt.Sprintf("%s[%d]", key, i), item)
	}
	if !isFile(n) || textOf(n, "encoding") != "" || template.Is(textOf(n, "content")) {
		return
	}
	at, text, key := n.Get("content").Origin, []byte(textOf(n, "content")), key+".content"
	switch file := path.Clean(textOf(n, "path")); {
	case file == k3sDir+"registries.yaml":
		if err := yaml.Unmarshal(text, &registries{}); err != nil {
			line, mistake := tree.Explain(err)
			if typed := (*yaml.TypeError)(nil); errors.As(err, &typed) {
				mistake = "an endpoint is a list, auth and tls are maps"
			}
			r.WarnOfEnd(at, key, "K3s ends at line %d of it: %s", line, mistake)
		} else {
			r.unreadRegistries(at, key, text)
		}
	case file == k3sDir+"config.yaml", path.Dir(file) == k3sDir+"config.yaml.d" && strings.HasPrefix(path.Ext(file), ".y"):
		r.ownConfig(at, key, text)
	case path.Dir(file) == manifestsDir:
		for all := yaml.NewDecoder(bytes.NewReader(text)); ; {
			err := all.Decode(new(yaml.Node))
			if err != nil && !errors.Is(err, io.EOF) {
				line, mistake := tree.Explain(err)
				r.Warn(at, key, "K3s deploys nothing of it, for line %d is %s", line, mistake)
			}
			if err != nil {
				return
			}
		}
	case path.Dir(file)+"/" == k3sDir && path.Ext(file) == ".yml":
		r.Warn(at, key, "K3s does not read it: the file's name must end in .yaml")
	}
}

// registries is the file that tells containerd of mirrors (docs.k3s.io/installation/private-registry).
type registries struct {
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

// unreadRegistries names what K3s passes over without a word: pods then ask another registry, or have no login (k3s#10135).
func (r rules) unreadRegistries(at Origin, key string, text []byte) {
	var read registries
	all := yaml.NewDecoder(bytes.NewReader(text))
	all.KnownFields(true)
	if typed := (*yaml.TypeError)(nil); errors.As(all.Decode(&read), &typed) {
		line, mistake := tree.LineOf(typed.Errors[0])
		field, _, _ := strings.Cut(strings.TrimPrefix(mistake, "field "), " not found")
		r.Warn(at, key, "K3s passes over %s in line %d of it: a registry has endpoint and rewrite below mirrors, and auth "+
			"and tls below configs", tree.ShowKey(field), line)
	}
	for _, name := range slices.Concat(slices.Sorted(maps.Keys(read.Mirrors)), slices.Sorted(maps.Keys(read.Configs))) {
		if strings.Contains(name, "://") {
			r.Warn(at, key, "K3s passes over a registry that is named by a URL: write its host and port alone")
		}
	}
}

// ownConfig judges flags in K3s's config.yaml. Servers pass over those that they do not have, and agents end (k3s#6565).
func (r rules) ownConfig(at Origin, key string, text []byte) {
	given, err := flags.ReadFile(text)
	if err != nil {
		line, _ := tree.Explain(err)
		r.WarnOfEnd(at, key, "K3s ends with it: line %d is not YAML that names flags and their values", line)
		return
	}
	workers := r.config.P2P.NetworkToken != "" && r.config.P2P.Role != "master"
	for _, flag := range given {
		name := flag.Name
		switch why, reserved := flags.Reserved[name]; {
		case reserved:
			r.Refuse(at, key, "%s is reserved, leave it out: %s", name, why)
		case !slices.Contains(flags.Names(flags.Server), name):
			r.Warn(at, key, "%s: %s", tree.ShowKey(name), noFlag(flags.Server, name))
		case workers && !slices.Contains(flags.Names(flags.Agent), name):
			r.Warn(at, key, "%s: %s", name, noFlag(flags.Agent, name))
		}
	}
	r.settings(at, key, given)
}
