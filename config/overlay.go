package config

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
)

// ParseOverlay parses a part of a configuration into a map, and expands its dotted keys. It requires no header, and
// validates no key. The error is an *InvalidError.
func ParseOverlay(name string, text []byte) (*tree.Node, error) {
	var r tree.Report
	root := tree.Read(name, text, &r)
	if root.IsNull() {
		root = &tree.Node{Kind: tree.Map}
	} else if root.Kind != tree.Map {
		r.Errorf(root.Origin, "", `the file must be a map of blocks such as "p2p:", got %s`, root.TypeName())
	}
	root = expandDots(root, &r)
	return root, r.Err()
}

// MergeOverlays merges files in the order of their levels, as a node merges its own. The result shares no node with them.
func MergeOverlays(levels [][]*tree.Node, r *tree.Report) *tree.Node {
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
	if a.Get("users") == nil || b.Get("users") == nil {
		return
	}
	for _, first := range a.Get("users").Items {
		for _, second := range b.Get("users").Items {
			if name := first.Get("name"); name != nil && tree.Equal(name, second.Get("name")) {
				r.Errorf(second.Origin, "users", "this user is also defined at %s. Keep one entry", first.Origin)
			}
		}
	}
}
