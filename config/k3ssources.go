package config

import (
	"encoding/base64"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/flags"
)

// k3sSources returns the settings that the configuration gives K3s on a master or on a worker.
func (c *Config) k3sSources(master bool) flags.Sources {
	settings := c.K3sAgent
	if master {
		settings = c.K3s
	}
	files := map[string][]byte{}
	collectK3sFiles(files, c.root.Get("stages"))
	collectK3sFiles(files, c.cloudInit("write_files"))
	return flags.Sources{Files: files, Args: settings.Args, Env: settings.Env}
}

// collectK3sFiles adds the K3s configuration files that are written by the entries at or below n, regardless of their
// conditions. It omits files whose content depends on the machine.
func collectK3sFiles(files map[string][]byte, n *tree.Node) {
	if n == nil {
		return
	}
	for _, e := range n.Entries {
		collectK3sFiles(files, e.Value)
	}
	for _, item := range n.Items {
		collectK3sFiles(files, item)
	}
	file, text := path.Clean(stringAt(n, "path")), stringAt(n, "content")
	if !isFileEntry(n) || !flags.IsConfigFile(file) || template.IsTemplate(text) {
		return
	}
	switch stringAt(n, "encoding") {
	case "":
		files[file] = []byte(text)
	case "b64", "base64":
		if decoded, err := base64.StdEncoding.DecodeString(text); err == nil {
			files[file] = decoded
		}
	}
}

// k3sFlags returns the flags in k3sSources. Validation reports the sources that cannot be parsed.
func (c *Config) k3sFlags(master bool) []flags.Flag {
	all, _, _ := c.k3sSources(master).Merge()
	return all
}

// WorkerTaints returns the taints that the configuration gives workers.
func (c *Config) WorkerTaints() []flags.Taint { return flags.ManagedTaints(c.k3sFlags(false)) }

// WorkerTaintsIn is like [Config.WorkerTaints] for the text of a site's configuration.
func WorkerTaintsIn(text []byte) []flags.Taint {
	root := parseRaw("", text)
	sources := flags.Sources{Files: map[string][]byte{}}
	collectK3sFiles(sources.Files, root)
	if args := root.Get("k3s-agent").Get("args"); args != nil {
		for _, item := range itemsOf(args) {
			sources.Args = append(sources.Args, item.Text)
		}
	}
	all, _, _ := sources.Merge() // the text was validated
	return flags.ManagedTaints(all)
}

// warnK3sConflicts warns about K3s settings that are overridden by another source.
func (r rules) warnK3sConflicts() {
	var seen []flags.Conflict
	for _, key := range []string{"k3s", "k3s-agent"} {
		_, conflicts, _ := r.config.k3sSources(key == "k3s").Merge()
		for _, c := range conflicts {
			if !slices.Contains(seen, c) {
				r.Warnf(r.config.Origin(key+".args"), key, "%s is set in %s and in %s, and K3s does not merge the "+
					"values; remove one, or, to append to a list, add + to its key in the later file",
					tree.SafeKey(c.Flag), sanitize.Line(c.First), sanitize.Line(c.Second))
			}
		}
		seen = conflicts
	}
}

// diffK3sFiles returns a rejected change if K3s's configuration files change a flag that must stay the same.
func diffK3sFiles(before, after *Config) []Change {
	reason := rejectSharedFlagChange(Field{Key: "k3s.args"}, before, after)
	if reason == "" || !slices.Equal(before.K3s.Args, after.K3s.Args) { // k3s.args has the reason already
		return nil
	}
	return []Change{{Key: strings.TrimSuffix(k3sDir, "/"), Text: "changed", RejectReason: reason}}
}

// flagsReadByWorkers are the server's flags that a worker fetches only when its K3s starts (pkg/agent/config in K3s).
var flagsReadByWorkers = []string{
	"disable-network-policy", "disable-kube-proxy", "egress-selector-mode", "flannel-backend", "flannel-external-ip",
	"flannel-ipv6-masq", "service-node-port-range", "supervisor-metrics", "system-default-registry",
}

// noteDelayedFlags returns which changes to the servers' flags do not take full effect when the servers restart.
func noteDelayedFlags(before, after *Config) string {
	was, is := before.k3sFlags(true), after.k3sFlags(true)
	notes := map[string]bool{}
	for _, name := range flagsReadByWorkers {
		if !slices.Equal(flags.Values(was, name), flags.Values(is, name)) {
			notes["a worker gets "+flags.WithDashes(name)+" at its next `muster node reboot`"] = true
		}
	}
	for _, name := range flags.Values(was, "tls-san") {
		if !slices.Contains(flags.Values(is, "tls-san"), name) {
			notes["a name removed from --tls-san stays in the K3s certificate"] = true
		}
	}
	return strings.Join(slices.Sorted(maps.Keys(notes)), "; ")
}
