package config

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Restart is what must restart for a change to take effect. Each level includes the lower ones.
type Restart int

// The restart levels, in ascending order.
const (
	RestartNone Restart = iota
	RestartAgent
	RestartPods // by K3s, when it applies the manifests that the agent writes at its start
	RestartK3s  // by the agent; masters restart one at a time
	RestartMachine
)

var restartNames = []string{"", "agent", "pods", "k3s", "machine"}

func (n Restart) String() string { return restartNames[n] }

// ParseRestart is the inverse of [Restart.String]. An unknown name is [RestartNone].
func ParseRestart(name string) Restart { return Restart(max(0, slices.Index(restartNames, name))) }

// Change is a key whose value differs between two configurations of one machine.
type Change struct {
	Key, Text string // Text contains no secrets
	Restart   Restart
	// RejectReason explains why an existing site cannot apply the change, and what to do instead. It is empty if the
	// change is allowed.
	RejectReason string
	// SiteWide is true if the key takes effect through the ledger, so that its value in a node's file has no effect.
	SiteWide bool
	// AwaitsReboot is true if the change takes effect in the next boot of a package installation.
	AwaitsReboot bool
	// NeedsOSImage is true if the change has no effect, because the machine is a package installation.
	NeedsOSImage bool
}

// Diff returns the changes between two configurations for a master or a worker. hostOS indicates a package
// installation, which runs no boot stages and so never needs a reboot.
func Diff(before, after *Config, master, hostOS bool) []Change {
	var all []Change
	for _, f := range musterFields {
		if f.IgnoredReason != "" || f.impact.restart == nil || f.equal(before, after) {
			continue
		}
		change := Change{Key: f.Key, Text: f.describeChange(before, after), SiteWide: f.impact.siteWide}
		change.Restart = f.impact.restart(after, master)
		if change.Restart == RestartK3s && f.changesOnlyNodeMetadata(before, after) {
			change.Restart = RestartAgent
		}
		if note := f.noteOnChange(before, after); note != "" {
			change.Text += " (" + note + ")"
		}
		if f.impact.reject != nil {
			change.RejectReason = f.impact.reject(f, before, after)
		}
		all = append(all, change)
	}
	all = append(all, diffForeign(before, after)...)
	if !hostOS {
		all = append(all, diffK3sFiles(before, after)...)
	}
	if !hostOS && before.allowsLogin(false) && !after.allowsLogin(false) {
		all = append(all, Change{Key: "users", Text: "no user can log in after this change"})
	}
	for i := range all {
		if hostOS {
			all[i] = all[i].adaptToHostOS()
		}
	}
	return all
}

// equal reports whether the field has the same value in both configurations. Defaults always compare equal: they derive
// from other keys, which report the change.
func (f Field) equal(before, after *Config) bool {
	if f.Key == "p2p.masters" {
		return before.P2P.Masters() == after.P2P.Masters()
	}
	a, b := reflect.ValueOf(f.target(before)).Elem(), reflect.ValueOf(f.target(after)).Elem()
	if kind := a.Kind(); (kind == reflect.Slice || kind == reflect.Map) && a.Len()+b.Len() == 0 {
		return true
	}
	bothDefault := before.Origin(f.Key).IsDefault() && after.Origin(f.Key).IsDefault()
	return bothDefault || reflect.DeepEqual(a.Interface(), b.Interface())
}

// describeChange describes the change of the field's value, with secrets redacted.
func (f Field) describeChange(before, after *Config) string {
	switch was := f.target(before).(type) {
	case *Args, *[]string, *Relays, *RemoteUsers, *rollout.Gates, *roles.NodeTable:
		return DescribeListChange(f.redactedValue(before).([]string), f.redactedValue(after).([]string))
	case *Env:
		return describeMapChange(*was, *f.target(after).(*Env))
	case *ChartValues:
		return describeMapChange(*was, *f.target(after).(*ChartValues))
	}
	was, is := sanitize.Line(fmt.Sprint(f.redactedValue(before))), sanitize.Line(fmt.Sprint(f.redactedValue(after)))
	switch {
	case was == is:
		return "changed"
	case was == "" && is == redacted:
		return "added"
	case was == "":
		return is + " added"
	case is == "" && was == redacted:
		return "removed"
	case is == "":
		return was + " removed"
	}
	return is + " instead of " + was
}

// describeMapChange names the keys whose values differ, without the values.
func describeMapChange[V comparable](before, after map[string]V) string {
	var names []string
	for _, name := range sortedKeys(after) {
		if value, ok := before[name]; !ok {
			names = append(names, name+" added")
		} else if value != after[name] {
			names = append(names, name+" changed")
		}
	}
	for _, name := range sortedKeys(before) {
		if _, ok := after[name]; !ok {
			names = append(names, name+" removed")
		}
	}
	return joinChanges(names)
}

// DescribeListChange describes the difference between two redacted lists. Redacted secrets compare equal, and
// multi-line items such as certificates are only counted.
func DescribeListChange(before, after []string) string {
	var found []string
	add := func(from, in []string, suffix string) {
		hidden := 0
		for _, item := range from {
			switch {
			case slices.Contains(in, item):
			case strings.Contains(item, "\n"):
				hidden++
			default:
				found = append(found, sanitize.Line(item)+suffix)
			}
		}
		if hidden > 0 {
			found = append(found, fmt.Sprint(hidden)+suffix)
		}
	}
	add(after, before, " added")
	add(before, after, " removed")
	return joinChanges(found)
}

// joinChanges joins the first few descriptions. It returns "changed" if there are none, which means that only secrets
// differ.
func joinChanges(found []string) string {
	const maxListed = 5
	if len(found) == 0 {
		return "changed"
	}
	if more := len(found) - maxListed; more > 0 {
		found = append(found[:maxListed:maxListed], fmt.Sprintf("%d more", more))
	}
	return strings.Join(found, "; ")
}

// diffForeign returns the changes in stages, cloud-init keys and other keys that Muster does not decode.
func diffForeign(before, after *Config) (all []Change) {
	compare := func(key string, was, is *tree.Node, restart Restart) {
		if !tree.Equal(was, is) {
			all = append(all, Change{Key: key, Text: describeEntryChanges(was, is), Restart: restart})
		}
	}
	oldValues, newValues := before.root.Get("stages"), after.root.Get("stages")
	atBoot := bootStageRestart(before.Stages(), after.Stages())
	for _, stage := range unionKeys(oldValues, newValues) {
		restart := stageRestart(before.Stages(), after.Stages(), stage, atBoot)
		compare("stages."+tree.SafeKey(stage), oldValues.Get(stage), newValues.Get(stage), restart)
	}
	for _, key := range stagespec.CloudInitKeys {
		compare(key, before.cloudInit(key), after.cloudInit(key), atBoot)
	}
	for _, key := range unionKeys(before.root, after.root) {
		was, is := before.root.Get(key), after.root.Get(key)
		block := keyTree.children[key]
		switch {
		case key == "stages" || slices.Contains(stagespec.CloudInitKeys, key):
		case key == "cosign" || key == "cosign-key":
			if !tree.Equal(was, is) {
				all = append(all, Change{Key: key, Text: "changed", SiteWide: true})
			}
		case block == nil:
			compare(tree.SafeKey(key), was, is, restartFor("", key))
		case block.field == nil:
			for _, below := range unionKeys(was, is) {
				if block.children[below].isPassthrough() {
					compare(key+"."+tree.SafeKey(below), was.Get(below), is.Get(below), restartFor(key, below))
				}
			}
		}
	}
	return all
}

// isPassthrough reports whether b and all keys below it are ones that Muster does not decode.
func (b *keyNode) isPassthrough() bool {
	if b == nil || b.field != nil {
		return b == nil || b.field.target == nil
	}
	for _, child := range b.children {
		if !child.isPassthrough() {
			return false
		}
	}
	return true
}

// cloudInit returns the entries of a cloud-init key from all files, which are applied separately rather than merged.
func (c *Config) cloudInit(key string) *tree.Node {
	all := &tree.Node{Kind: tree.List}
	for _, file := range c.stages.CloudInit {
		if n := file.Get(key); n != nil {
			all.Items = append(all.Items, n.Items...)
		}
	}
	return all
}

// restartFor returns what must restart when a Kairos or cloud-init key changes.
func restartFor(block, key string) Restart {
	if slices.ContainsFunc(foreignKeysIn(block), func(o foreignKeys) bool { return o.AtBoot && slices.Contains(o.Keys, key) }) {
		return RestartMachine
	}
	return RestartNone
}

// unionKeys returns the distinct keys of the maps.
func unionKeys(maps ...*tree.Node) (keys []string) {
	for _, m := range maps {
		if m == nil {
			continue
		}
		for _, e := range m.Entries {
			if !slices.Contains(keys, e.Key) {
				keys = append(keys, e.Key)
			}
		}
	}
	return keys
}

// describeEntryChanges lists the changed entries of a list by name or path. It omits their content, which may be
// secret.
func describeEntryChanges(before, after *tree.Node) string {
	switch {
	case before == nil:
		return "added"
	case after == nil:
		return "removed"
	case before.Kind != tree.List, after.Kind != tree.List:
		return "changed"
	}
	names := func(list *tree.Node) (all []string) {
		for i, item := range list.Items {
			name := cmp.Or(stringAt(item, "name"), stringAt(item, "path"), fmt.Sprintf("entry %d", i+1))
			all = append(all, sanitize.Line(name))
		}
		return all
	}
	oldValues, newValues := names(before), names(after)
	var found []string
	for i, item := range after.Items {
		switch same := func(other *tree.Node) bool { return tree.Equal(item, other) }; {
		case slices.ContainsFunc(before.Items, same):
		case slices.Contains(oldValues, newValues[i]):
			found = append(found, newValues[i]+" changed")
		default:
			found = append(found, newValues[i]+" added")
		}
	}
	for _, name := range oldValues {
		if !slices.Contains(newValues, name) {
			found = append(found, name+" removed")
		}
	}
	return joinChanges(found)
}
