package config

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Restart is what has to start anew for a change to count. Each includes those before it.
type Restart int

// What can start anew.
const (
	RestartNone Restart = iota
	RestartAgent
	RestartK3s // the agent restarts it, on a master in its turn
	RestartMachine
)

func (n Restart) String() string { return [...]string{"", "agent", "k3s", "machine"}[n] }

// Change is a key whose value differs between two configurations of one machine.
type Change struct {
	Key, Text string // Text has no secrets
	Restart   Restart
	// RejectReason says why a site that exists cannot take the change, and what to do instead; "" if it can.
	RejectReason string
	// SetByPolicy is set where the site's policy decides. With a policy that says the same as the new configuration, RejectReason
	// does not count: nothing is left to change.
	SetByPolicy bool
}

// Diff compares two configurations as a machine of that kind loads them. hostOS: it has a system of its own,
// where no stages of a boot run, so that nothing needs the machine itself.
func Diff(before, after *Config, master, hostOS bool) []Change {
	var all []Change
	for _, f := range musterFields {
		if f.IgnoredReason != "" || f.impact.restart == nil || f.equal(before, after) {
			continue
		}
		change := Change{Key: f.Key, Text: f.describeChange(before, after), SetByPolicy: f.impact.setByPolicy}
		change.Restart = f.impact.restart(after, master)
		if f.impact.note != "" {
			change.Text += " (" + f.impact.note + ")"
		}
		if f.impact.reject != nil {
			change.RejectReason = f.impact.reject(f, before, after)
		}
		all = append(all, change)
	}
	all = append(all, diffForeign(before, after)...)
	if !hostOS && before.allowsLogin(false) && !after.allowsLogin(false) {
		all = append(all, Change{Key: "users", Text: "nobody can log in any more", Restart: RestartMachine})
	}
	for i := range all {
		if all[i].Restart == RestartMachine && hostOS {
			all[i].Restart = RestartNone
		}
	}
	return all
}

// equal tells whether a key has one value in both. What nobody wrote follows from other keys, which tell of it.
func (f Field) equal(before, after *Config) bool {
	if f.Key == "p2p.auto.ha.master_nodes" {
		return before.P2P.Masters() == after.P2P.Masters()
	}
	a, b := reflect.ValueOf(f.target(before)).Elem(), reflect.ValueOf(f.target(after)).Elem()
	if kind := a.Kind(); (kind == reflect.Slice || kind == reflect.Map) && a.Len()+b.Len() == 0 {
		return true
	}
	bothDefault := before.Origin(f.Key).IsDefault() && after.Origin(f.Key).IsDefault()
	return bothDefault || reflect.DeepEqual(a.Interface(), b.Interface())
}

// describeChange says how a key's value changes, as far as it may be shown.
func (f Field) describeChange(before, after *Config) string {
	if f.Key == "p2p.auto.ha.master_nodes" {
		return fmt.Sprintf("%d masters instead of %d", after.P2P.Masters(), before.P2P.Masters())
	}
	switch was := f.target(before).(type) {
	case *Args, *[]string:
		return describeListChange(f.redactedValue(before).([]string), f.redactedValue(after).([]string))
	case *Env:
		is := *f.target(after).(*Env)
		var names []string
		for _, name := range sortedKeys(is) {
			if value, ok := (*was)[name]; !ok {
				names = append(names, name+" is new")
			} else if value != is[name] {
				names = append(names, name+" changed")
			}
		}
		for _, name := range sortedKeys(*was) {
			if _, ok := is[name]; !ok {
				names = append(names, name+" is gone")
			}
		}
		return joinChanges(names)
	}
	was, is := sanitize.Line(fmt.Sprint(f.redactedValue(before))), sanitize.Line(fmt.Sprint(f.redactedValue(after)))
	switch {
	case was == is:
		return "changed"
	case was == "" && is == redacted:
		return "is new"
	case was == "":
		return is + " is new"
	case is == "" && was == redacted:
		return "is gone"
	case is == "":
		return was + " is gone"
	}
	return is + " instead of " + was
}

// describeListChange compares lists as they are shown. Two secrets look alike, and a certificate has many lines.
func describeListChange(before, after []string) string {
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
	add(after, before, " is new")
	add(before, after, " is gone")
	return joinChanges(found)
}

// joinChanges joins what differs, up to a number that can be read; nothing that may be shown differs where there is nothing.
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

// diffForeign compares what yip does and what others read.
func diffForeign(before, after *Config) (all []Change) {
	compare := func(key string, was, is *tree.Node, restart Restart) {
		if !tree.Equal(was, is) {
			all = append(all, Change{Key: key, Text: describeEntryChanges(was, is), Restart: restart})
		}
	}
	oldValues, newValues := before.root.Get("stages"), after.root.Get("stages")
	for _, stage := range unionKeys(oldValues, newValues) {
		kind, _ := steps.KindOf(stage)
		restart := RestartNone // nothing runs it by itself
		switch {
		case kind.AtBoot:
			restart = RestartMachine
		case kind.When != "": // it counts for the agent, or whenever it runs: one machine is to try it first
			restart = RestartAgent
		}
		compare("stages."+tree.SafeKey(stage), oldValues.Get(stage), newValues.Get(stage), restart)
	}
	for _, key := range steps.CloudInitKeys {
		compare(key, before.cloudInit(key), after.cloudInit(key), RestartMachine)
	}
	for _, key := range unionKeys(before.root, after.root) {
		was, is := before.root.Get(key), after.root.Get(key)
		block := keyTree.children[key]
		switch {
		case key == "stages" || slices.Contains(steps.CloudInitKeys, key):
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

// isPassthrough tells whether nothing below is decoded: others read it, or nobody does.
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

// cloudInit is a key of cloud-init's in all files that have it: each file's counts by itself.
func (c *Config) cloudInit(key string) *tree.Node {
	all := &tree.Node{Kind: tree.List}
	for _, file := range c.stages.CloudInit {
		if n := file.Get(key); n != nil {
			all.Items = append(all.Items, n.Items...)
		}
	}
	return all
}

// restartFor is what has to start anew for a key of Kairos's or of cloud-init's.
func restartFor(block, key string) Restart {
	if slices.ContainsFunc(foreignKeysIn(block), func(o foreignKeys) bool { return o.AtBoot && slices.Contains(o.Keys, key) }) {
		return RestartMachine
	}
	return RestartNone
}

// unionKeys are those of several maps, each once.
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

// describeEntryChanges names the entries of a list that differ, by what people call them. Their content may hold secrets.
func describeEntryChanges(before, after *tree.Node) string {
	switch {
	case before == nil:
		return "is new"
	case after == nil:
		return "is gone"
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
			found = append(found, newValues[i]+" is new")
		}
	}
	for _, name := range oldValues {
		if !slices.Contains(newValues, name) {
			found = append(found, name+" is gone")
		}
	}
	return joinChanges(found)
}
