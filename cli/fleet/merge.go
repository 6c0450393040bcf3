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

// isOmitted reports whether a key is absent or has no value at all, as in a block whose lines are commented out. Only a
// null that is written out deletes.
func isOmitted(n *tree.Node) bool { return n == nil || (n.Kind == tree.Null && n.Text == "") }

// merge returns the value at path once over is merged into base: maps merge, null deletes, and any other value
// replaces. It returns nil for no value. Neither argument is changed, but the result shares nodes with both.
func merge(base, over *tree.Node, path []string) *tree.Node {
	isChartValue := len(path) > 3 && path[0] == "applications"
	switch {
	case over.Is(tree.Null) && base.IsNull() && isChartValue: // it tells Helm to delete the chart's default
		return over
	case isOmitted(over):
		return base
	case over.Kind == tree.Null:
		return nil
	case over.Kind != tree.Map:
		return over
	}
	merged := &tree.Node{Kind: tree.Map, Origin: over.Origin}
	if base.Is(tree.Map) {
		for _, e := range base.Entries {
			if over.Get(e.Key) == nil {
				merged.Set(e.Key, e.Origin, e.Value)
			}
		}
	}
	for _, e := range over.Entries {
		if value := merge(base.Get(e.Key), e.Value, append(slices.Clip(path), e.Key)); value != nil {
			merged.Set(e.Key, e.Origin, value)
		}
	}
	return merged
}

// reportConflicts reports each key to which two files of one level give different values, unless a later level decides
// it. The arguments are the files' values at path.
func reportConflicts(a, b *tree.Node, later []*tree.Node, path []string, r *tree.Report) {
	replaces := func(n *tree.Node) bool { return !isOmitted(n) && n.Kind != tree.Map }
	switch {
	case isOmitted(a), isOmitted(b), slices.ContainsFunc(later, replaces):
	case a.Kind == tree.Map && b.Kind == tree.Map:
		for _, e := range a.Entries {
			var below []*tree.Node
			for _, n := range later {
				below = append(below, n.Get(e.Key))
			}
			reportConflicts(e.Value, b.Get(e.Key), below, append(slices.Clip(path), tree.SafeKey(e.Key)), r)
		}
	case !tree.Equal(a, b):
		r.Errorf(b.Origin, strings.Join(path, "."), "conflicts with %s. Remove one, or set the key in the site's overlay",
			a.Origin)
	}
}

// mergeLevels merges files in the order of their levels. The result shares no node with them, and its keys are sorted,
// so that it does not depend on which file sets a key.
func mergeLevels(levels [][]*tree.Node, r *tree.Report) *tree.Node {
	root := &tree.Node{Kind: tree.Map}
	for i, files := range levels {
		later := slices.Concat(levels[i+1:]...)
		for j, file := range files {
			for _, earlier := range files[:j] {
				reportConflicts(earlier, file, later, nil, r)
			}
			root = merge(root, file, nil)
		}
	}
	return root.Sorted()
}

// mapOrigins records, for each position in a rendered text, the position in the file that the key or value is from.
// rendered is the result of parsing the text of source.
func mapOrigins(rendered, source *tree.Node, origins map[tree.Origin]tree.Origin) {
	origins[rendered.Origin] = source.Origin
	for i, e := range rendered.Entries[:min(len(rendered.Entries), len(source.Entries))] {
		mapOrigins(e.Value, source.Entries[i].Value, origins)
		origins[e.Origin] = source.Entries[i].Origin
	}
	for i, item := range rendered.Items[:min(len(rendered.Items), len(source.Items))] {
		mapOrigins(item, source.Items[i], origins)
	}
}
