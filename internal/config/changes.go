package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
)

// Need is what has to start anew for a change to count. Each includes those before it.
type Need int

// What can start anew.
const (
	NeedsNothing Need = iota
	NeedsAgent
	NeedsK3s // the agent restarts it, on a master in its turn
	NeedsMachine
)

func (n Need) String() string { return [...]string{"", "agent", "k3s", "machine"}[n] }

// Change is a key whose value differs between two configurations of one machine.
type Change struct {
	Key, Text string // Text has no secrets
	Need      Need
	// Refused says why a site that exists cannot take the change, and what to do instead; "" if it can.
	Refused string
	// Policy is set where the site's policy decides. With a policy that says the same as the new configuration, Refused
	// does not count: nothing is left to change.
	Policy bool
}

// Changes compares two configurations as a machine of that kind loads them. keepsSystem: it has a system of its own,
// where no stages of a boot run, so that nothing needs the machine itself.
func Changes(before, after *Config, master, keepsSystem bool) []Change {
	var all []Change
	for _, f := range ours {
		if f.NoEffect != "" || f.read.by == nil || f.same(before, after) {
			continue
		}
		change := Change{Key: f.Key, Text: f.difference(before, after), Policy: f.read.policy}
		change.Need = f.read.by(after, master)
		if f.read.note != "" {
			change.Text += " (" + f.read.note + ")"
		}
		if f.read.refuse != nil {
			change.Refused = f.read.refuse(f, before, after)
		}
		all = append(all, change)
	}
	all = append(all, foreignChanges(before, after)...)
	if !keepsSystem && before.letsIn(false) && !after.letsIn(false) {
		all = append(all, Change{Key: "users", Text: "nobody can log in any more", Need: NeedsMachine})
	}
	for i := range all {
		if all[i].Need == NeedsMachine && keepsSystem {
			all[i].Need = NeedsNothing
		}
	}
	return all
}

// same tells whether a key has one value in both. What nobody wrote follows from other keys, which tell of it.
func (f Field) same(before, after *Config) bool {
	if f.Key == "p2p.auto.ha.master_nodes" {
		return before.P2P.Masters() == after.P2P.Masters()
	}
	a, b := reflect.ValueOf(f.into(before)).Elem(), reflect.ValueOf(f.into(after)).Elem()
	if kind := a.Kind(); (kind == reflect.Slice || kind == reflect.Map) && a.Len()+b.Len() == 0 {
		return true
	}
	return reflect.DeepEqual(a.Interface(), b.Interface()) ||
		before.Origin(f.Key).IsDefault() && after.Origin(f.Key).IsDefault()
}

// difference says how a key's value changes, as far as it may be shown.
func (f Field) difference(before, after *Config) string {
	if f.Key == "p2p.auto.ha.master_nodes" {
		return fmt.Sprintf("%d masters instead of %d", after.P2P.Masters(), before.P2P.Masters())
	}
	switch was := f.into(before).(type) {
	case *Args, *[]string:
		return listDifference(f.shown(before).([]string), f.shown(after).([]string))
	case *Env:
		is := *f.into(after).(*Env)
		var names []string
		for _, name := range sortedKeys(is) {
			if value, there := (*was)[name]; !there {
				names = append(names, name+" is new")
			} else if value != is[name] {
				names = append(names, name+" changed")
			}
		}
		for _, name := range sortedKeys(*was) {
			if _, there := is[name]; !there {
				names = append(names, name+" is gone")
			}
		}
		return several(names)
	}
	was, is := sanitize.Line(fmt.Sprint(f.shown(before))), sanitize.Line(fmt.Sprint(f.shown(after)))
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

// listDifference compares lists as they are shown. Two secrets look alike, and a certificate has many lines.
func listDifference(before, after []string) string {
	var found []string
	add := func(from, in []string, how string) {
		hidden := 0
		for _, item := range from {
			switch {
			case slices.Contains(in, item):
			case strings.Contains(item, "\n"):
				hidden++
			default:
				found = append(found, sanitize.Line(item)+how)
			}
		}
		if hidden > 0 {
			found = append(found, fmt.Sprint(hidden)+how)
		}
	}
	add(after, before, " is new")
	add(before, after, " is gone")
	return several(found)
}

// several joins what differs, up to a number that can be read; nothing that may be shown differs where there is nothing.
func several(found []string) string {
	const most = 5
	if len(found) == 0 {
		return "changed"
	}
	if more := len(found) - most; more > 0 {
		found = append(found[:most:most], fmt.Sprintf("%d more", more))
	}
	return strings.Join(found, "; ")
}

// foreignChanges compares what yip does and what others read.
func foreignChanges(before, after *Config) (all []Change) {
	compare := func(key string, was, is *tree.Node, need Need) {
		if !tree.Same(was, is) {
			all = append(all, Change{Key: key, Text: entriesDifference(was, is), Need: need})
		}
	}
	were, are := before.root.Get("stages"), after.root.Get("stages")
	for _, stage := range keysOf(were, are) {
		kind, _ := steps.KindOf(stage)
		need := NeedsNothing // nothing runs it by itself
		switch {
		case kind.Boot:
			need = NeedsMachine
		case kind.When != "": // it counts for the agent, or whenever it runs: one machine is to try it first
			need = NeedsAgent
		}
		compare("stages."+tree.ShowKey(stage), were.Get(stage), are.Get(stage), need)
	}
	for _, key := range steps.CloudInitKeys {
		compare(key, before.cloudInit(key), after.cloudInit(key), NeedsMachine)
	}
	for _, key := range keysOf(before.root, after.root) {
		was, is := before.root.Get(key), after.root.Get(key)
		block := known.children[key]
		switch {
		case key == "stages" || slices.Contains(steps.CloudInitKeys, key):
		case block == nil:
			compare(tree.ShowKey(key), was, is, needOf("", key))
		case block.field == nil:
			for _, below := range keysOf(was, is) {
				if block.children[below].kept() {
					compare(key+"."+tree.ShowKey(below), was.Get(below), is.Get(below), needOf(key, below))
				}
			}
		}
	}
	return all
}

// kept tells whether nothing below is decoded: others read it, or nobody does.
func (b *branch) kept() bool {
	if b == nil || b.field != nil {
		return b == nil || b.field.into == nil
	}
	for _, child := range b.children {
		if !child.kept() {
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

// needOf is what has to start anew for a key of Kairos's or of cloud-init's.
func needOf(block, key string) Need {
	if slices.ContainsFunc(otherKeys(block), func(o others) bool { return o.Boot && slices.Contains(o.Keys, key) }) {
		return NeedsMachine
	}
	return NeedsNothing
}

// keysOf are those of several maps, each once.
func keysOf(maps ...*tree.Node) (keys []string) {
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

// entriesDifference names the entries of a list that differ, by what people call them. Their content may hold secrets.
func entriesDifference(before, after *tree.Node) string {
	if before == nil || before.Kind == tree.Null || after == nil || after.Kind == tree.Null ||
		before.Kind != tree.List || after.Kind != tree.List {
		switch {
		case before == nil:
			return "is new"
		case after == nil:
			return "is gone"
		}
		return "changed"
	}
	names := func(list *tree.Node) (all []string) {
		for i, item := range list.Items {
			name := textOf(item, "name")
			if name == "" {
				name = textOf(item, "path")
			}
			if name == "" {
				name = fmt.Sprintf("entry %d", i+1)
			}
			all = append(all, sanitize.Line(name))
		}
		return all
	}
	were, are := names(before), names(after)
	var found []string
	for i, item := range after.Items {
		switch same := func(other *tree.Node) bool { return tree.Same(item, other) }; {
		case slices.ContainsFunc(before.Items, same):
		case slices.Contains(were, are[i]):
			found = append(found, are[i]+" changed")
		default:
			found = append(found, are[i]+" is new")
		}
	}
	for _, name := range were {
		if !slices.Contains(are, name) {
			found = append(found, name+" is gone")
		}
	}
	return several(found)
}
