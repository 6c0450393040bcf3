package fleet

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
)

// dottedBlocks are the blocks inside which a key may be written with dots, as in p2p: {vpn.create: false}. Elsewhere a
// dot is part of the key, as in stages: {boot.after: …}. Package config defines this, but builds only on Linux.
var dottedBlocks = []string{
	"applications", "ca_certs", "install", "k3s", "k3s-agent", "kubevip", "notify", "p2p", "upgrade",
}

// splitsDots reports whether the keys of the map at path are paths.
func splitsDots(path []string) bool {
	isFreeForm := slices.Contains(path, "env") || slices.Contains(path, "values")
	return len(path) == 0 || (slices.Contains(dottedBlocks, path[0]) && !isFreeForm)
}

// expandDots returns the value at path with nested maps instead of dotted keys, so that both forms merge.
func expandDots(n *tree.Node, path []string, r *tree.Report) *tree.Node {
	if !n.Is(tree.Map) || !splitsDots(path) {
		return n
	}
	expanded := &tree.Node{Kind: tree.Map, Origin: n.Origin}
	for _, e := range n.Entries {
		if strings.Count(e.Key, ".") >= tree.MaxDepth {
			r.Errorf(e.Origin, "", "nested deeper than %d levels", tree.MaxDepth)
			continue
		}
		key, rest, isDotted := strings.Cut(e.Key, ".")
		value := e.Value
		if isDotted {
			value = &tree.Node{Kind: tree.Map, Origin: e.Origin}
			value.Set(rest, e.Origin, e.Value)
		}
		value = expandDots(value, append(slices.Clip(path), key), r)
		if taken := expanded.Insert([]string{key}, e.Origin, value); taken != nil {
			r.Errorf(e.Origin, tree.SafeKey(e.Key), "duplicate key; first defined on line %d", taken.Line)
		}
	}
	return expanded
}

// reportConflicts reports each key whose value depends on the order of two files of one level, unless a later level
// decides it. The arguments are the files' values at path.
func reportConflicts(a, b *tree.Node, later []*tree.Node, path []string, r *tree.Report) {
	decides := func(n *tree.Node) bool { return tree.Replaces(path, a, n) && tree.Replaces(path, b, n) }
	dependsOnOrder := tree.Replaces(path, a, b) && tree.Replaces(path, b, a)
	switch {
	case slices.ContainsFunc(later, decides):
	case a.Is(tree.Map) && b.Is(tree.Map):
		for _, e := range a.Entries {
			var below []*tree.Node
			for _, n := range later {
				below = append(below, n.Get(e.Key))
			}
			reportConflicts(e.Value, b.Get(e.Key), below, append(slices.Clip(path), tree.SafeKey(e.Key)), r)
		}
	case dependsOnOrder && !tree.Equal(a, b):
		r.Errorf(b.Origin, strings.Join(path, "."), "conflicts with %s. Remove one, or set the key in the site's overlay",
			a.Origin)
	}
}

// reportSharedLogins reports the logins that would change their meaning when two files become one. A node applies each
// file's users on their own, and gives a file's top-level SSH keys only to those.
func reportSharedLogins(a, b *tree.Node, r *tree.Report) {
	for _, pair := range [][2]*tree.Node{{a, b}, {b, a}} {
		keys := pair[0].Get("ssh_authorized_keys")
		users := pair[1].Get("users")
		if keys != nil && users != nil {
			r.Errorf(keys.Origin, "ssh_authorized_keys", "would also apply to the users in %s. Move the keys into an "+
				"entry of users", users.Origin.File)
		}
	}
	for _, first := range items(a.Get("users")) {
		for _, second := range items(b.Get("users")) {
			if name := first.Get("name"); name != nil && tree.Equal(name, second.Get("name")) {
				r.Errorf(second.Origin, "users", "this user is also defined at %s. Keep one entry", first.Origin)
			}
		}
	}
}

// mergeLevels merges files in the order of their levels, as a node merges its own. The result shares no node with them.
func mergeLevels(levels [][]*tree.Node, r *tree.Report) *tree.Node {
	root := &tree.Node{Kind: tree.Map}
	for i, level := range levels {
		later := slices.Concat(levels[i+1:]...)
		for j, file := range level {
			for _, earlier := range level[:j] {
				reportConflicts(earlier, file, later, nil, r)
			}
			reportSharedLogins(root, file, r)
			root = tree.Merge(root, file.Sorted())
		}
	}
	return root
}

// mapOrigins records, for each position in a rendered text, the position in the file that the key or value is from.
// rendered is the result of parsing the text of source.
func mapOrigins(rendered, source *tree.Node, origins map[tree.Origin]tree.Origin) {
	origins[rendered.Origin] = source.Origin
	origins[tree.Origin{File: rendered.Origin.File, Line: rendered.Origin.Line}] = source.Origin // yip knows no columns
	for i, e := range rendered.Entries[:min(len(rendered.Entries), len(source.Entries))] {
		mapOrigins(e.Value, source.Entries[i].Value, origins)
		origins[e.Origin] = source.Entries[i].Origin
	}
	for i, item := range rendered.Items[:min(len(rendered.Items), len(source.Items))] {
		mapOrigins(item, source.Items[i], origins)
	}
}
