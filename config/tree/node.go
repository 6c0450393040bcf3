package tree

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Kind is the kind of a YAML value.
type Kind int

// The kinds of YAML values.
const (
	Null Kind = iota
	Scalar
	List
	Map
)

// Node is a YAML value with its origin. Aliases are resolved and merge keys applied.
type Node struct {
	Kind    Kind
	Origin  Origin
	Tag     string // of a scalar: !!str, !!int, !!bool …
	Text    string // of a scalar, as written
	Style   yaml.Style
	Entries []Entry // of a map, in the order written
	Items   []*Node // of a list

	Anchored  bool // has an anchor (&name)
	Encrypted bool // of a scalar: its file stores it encrypted, whether or not Text has been decrypted

	index map[string]int // of a map: key to entry
}

// ParseBool parses true, yes, on and 1 and their opposites, ignoring case. ok is false for any other text.
func ParseBool(text string) (on, ok bool) {
	switch strings.ToLower(text) {
	case "true", "yes", "on", "1":
		return true, true
	case "false", "no", "off", "0":
		return false, true
	}
	return false, false
}

// Entry is one key of a map, with its value.
type Entry struct {
	Key    string
	Origin Origin // of the key
	Value  *Node
}

// TypeName returns the name of the value's type for messages.
func (n *Node) TypeName() string {
	switch n.Kind {
	case Null:
		return "null"
	case List:
		return "a list"
	case Map:
		return "a map"
	}
	switch n.Tag {
	case "!!int":
		return "an integer"
	case "!!float":
		return "a number"
	case "!!bool":
		return "a boolean"
	}
	return "a string"
}

// Is reports whether n is of the given kind; n may be nil, which is of no kind.
func (n *Node) Is(kind Kind) bool { return n != nil && n.Kind == kind }

// IsNull reports whether n is nil or YAML's null.
func (n *Node) IsNull() bool { return n == nil || n.Kind == Null }

// IsBlank reports whether n is nil, null or an empty string.
func (n *Node) IsBlank() bool { return n.IsNull() || (n.Kind == Scalar && n.Text == "") }

// IsZero reports whether n is null, empty or false, so that ignoring it has no consequence.
func (n *Node) IsZero() bool {
	switch n.Kind {
	case Null:
		return true
	case Scalar:
		return n.Text == "" || (n.Tag == "!!bool" && strings.EqualFold(n.Text, "false"))
	case List:
		return len(n.Items) == 0
	}
	return len(n.Entries) == 0
}

// Equal reports whether two values are equal, ignoring origin, style and key order. nil equals null.
func Equal(a, b *Node) bool {
	if a == nil || b == nil {
		return a.IsNull() && b.IsNull()
	}
	sameScalar := a.Kind == b.Kind && a.Tag == b.Tag && a.Text == b.Text
	if !sameScalar || len(a.Entries) != len(b.Entries) {
		return false
	}
	return slices.EqualFunc(a.Items, b.Items, Equal) && !slices.ContainsFunc(a.Entries, func(e Entry) bool {
		other := b.Get(e.Key)
		return other == nil || !Equal(e.Value, other)
	})
}

// Get returns the value of a key, or nil if n is nil, is not a map or lacks the key.
func (n *Node) Get(key string) *Node {
	if !n.Is(Map) {
		return nil
	}
	if i, ok := n.index[key]; ok {
		return n.Entries[i].Value
	}
	return nil
}

// All returns n and every value below it. n may be nil.
func (n *Node) All() iter.Seq[*Node] {
	return func(yield func(*Node) bool) { n.walk(yield) }
}

func (n *Node) walk(yield func(*Node) bool) bool {
	if n == nil {
		return true
	}
	stopsInItem := func(item *Node) bool { return !item.walk(yield) }
	stopsInEntry := func(e Entry) bool { return !e.Value.walk(yield) }
	return yield(n) && !slices.ContainsFunc(n.Items, stopsInItem) && !slices.ContainsFunc(n.Entries, stopsInEntry)
}

// Without returns a map that has the entries of n, except for key.
func (n *Node) Without(key string) *Node {
	rest := &Node{Kind: Map, Origin: n.Origin}
	for _, e := range n.Entries {
		if e.Key != key {
			rest.Set(e.Key, e.Origin, e.Value)
		}
	}
	return rest
}

// Set sets a key of a map. An existing key keeps its position.
func (n *Node) Set(key string, origin Origin, value *Node) {
	if i, ok := n.index[key]; ok {
		n.Entries[i] = Entry{key, origin, value}
		return
	}
	if n.index == nil {
		n.index = make(map[string]int)
	}
	n.index[key] = len(n.Entries)
	n.Entries = append(n.Entries, Entry{key, origin, value})
}

// YAML converts n to a yaml.v3 node, preserving lines and columns.
func (n *Node) YAML() *yaml.Node {
	y := &yaml.Node{Line: n.Origin.Line, Column: n.Origin.Column}
	switch n.Kind {
	case Null:
		y.Kind, y.Tag, y.Value = yaml.ScalarNode, "!!null", "null"
	case Scalar:
		y.Kind, y.Tag, y.Value, y.Style = yaml.ScalarNode, n.Tag, n.Text, n.Style
	case List:
		y.Kind, y.Tag = yaml.SequenceNode, "!!seq"
		for _, item := range n.Items {
			y.Content = append(y.Content, item.YAML())
		}
	case Map:
		y.Kind, y.Tag = yaml.MappingNode, "!!map"
		for _, e := range n.Entries {
			key := &yaml.Node{
				Kind: yaml.ScalarNode, Tag: "!!str", Value: e.Key, Style: keyStyle(e.Key),
				Line: e.Origin.Line, Column: e.Origin.Column,
			}
			y.Content = append(y.Content, key, e.Value.YAML())
		}
	}
	return y
}

// Sorted returns a copy of n in which the keys of every map are in alphabetical order.
func (n *Node) Sorted() *Node {
	sorted := *n
	sorted.Entries, sorted.Items, sorted.index = nil, nil, nil
	for _, item := range n.Items {
		sorted.Items = append(sorted.Items, item.Sorted())
	}
	byKey := func(a, b Entry) int { return strings.Compare(a.Key, b.Key) }
	for _, e := range slices.SortedFunc(slices.Values(n.Entries), byKey) {
		sorted.Set(e.Key, e.Origin, e.Value.Sorted())
	}
	return &sorted
}

// Merge merges b over a as Kairos does: maps merge recursively, lists of maps concatenate, other lists form a union,
// and any other value of b replaces a's. Neither a nor b may be used afterwards. Unlike in Kairos, args lists merge by
// flag: Kairos turns [--disable, a] and [--disable, b] into --disable a b, and K3s ignores b.
//
// A chart's values merge as with `helm -f a -f b`: lists replace, and so does null, which deletes the chart's default.
func Merge(a, b *Node) *Node { return merge(nil, a, b) }

// Replaces reports whether [Merge] discards a in favour of b, if those are the values at path.
func Replaces(path []string, a, b *Node) bool {
	switch {
	case a == nil, b == nil, a.Kind == Map && b.Kind == Map:
		return false
	case IsChartValue(path):
		return true
	case a.Kind == Map:
		return b.Kind != Null // a block whose keys are all commented out
	}
	return a.Kind != List || b.Kind != List
}

func merge(path []string, a, b *Node) *Node {
	switch {
	case a == nil, Replaces(path, a, b):
		return b
	case b.IsNull():
		return a
	case a.Kind == Map:
		for _, e := range b.Entries {
			a.Set(e.Key, e.Origin, merge(append(slices.Clip(path), e.Key), a.Get(e.Key), e.Value))
		}
	case len(path) > 0 && path[len(path)-1] == "args":
		a.Items = mergeArguments(a.Items, b.Items)
	case slices.Equal(path, []string{"runcmd"}): // a node runs the commands of each file, even if they repeat
		a.Items = append(a.Items, b.Items...)
	default:
		a.Items = mergeItems(a.Items, b.Items)
	}
	a.Origin = b.Origin
	return a
}

func mergeItems(a, b []*Node) []*Node {
	if len(a) == 0 || a[0].Kind == Map {
		return append(a, b...)
	}
	type scalar struct{ tag, text string }
	present := make(map[scalar]bool, len(a))
	for _, item := range a {
		present[scalar{item.Tag, item.Text}] = true // both are empty for non-scalars
	}
	for _, item := range b {
		if item.Kind != Scalar || !present[scalar{item.Tag, item.Text}] {
			a = append(a, item)
		}
	}
	return a
}

// mergeArguments appends the flags of b that a lacks, each with its values. Merging the same file twice, as from /oem
// and config_url, changes nothing.
func mergeArguments(a, b []*Node) []*Node {
	present := map[string]bool{}
	for _, flag := range groupByFlag(a) {
		present[flagKey(flag)] = true
	}
	for _, flag := range groupByFlag(b) {
		if !present[flagKey(flag)] {
			a = append(a, flag...)
		}
	}
	return a
}

// groupByFlag splits arguments before each word that starts with a hyphen.
func groupByFlag(arguments []*Node) (flags [][]*Node) {
	for _, word := range arguments {
		if len(flags) == 0 || strings.HasPrefix(word.Text, "-") {
			flags = append(flags, nil)
		}
		flags[len(flags)-1] = append(flags[len(flags)-1], word)
	}
	return flags
}

func flagKey(flag []*Node) string {
	var words []string
	for _, word := range flag {
		words = append(words, word.Text)
	}
	return strings.Join(words, "\x00")
}

// Insert sets the value at path, creating intermediate containers. Two maps at the same path are merged. For any other
// duplicate, it returns the origin of the existing value.
func (n *Node) Insert(path []string, origin Origin, value *Node) (taken *Origin) {
	switch n.Kind {
	case Map:
	case List:
		return n.insertItem(path, origin, value)
	default:
		return &n.Origin
	}
	present := n.Get(path[0])
	if len(path) == 1 {
		switch {
		case present == nil:
			n.Set(path[0], origin, value)
		case present.Kind == Map && value.Kind == Map:
			for _, e := range value.Entries {
				if taken := present.Insert([]string{e.Key}, e.Origin, e.Value); taken != nil {
					return taken
				}
			}
		case present.Kind == Null && value.Kind == Map:
			n.Set(path[0], origin, value)
		case present.Kind == Map && value.Kind == Null:
		default:
			return &present.Origin
		}
		return nil
	}
	if present.IsNull() {
		present = newContainer(path[1], origin)
		n.Set(path[0], origin, present)
	}
	return present.Insert(path[1:], origin, value)
}

// insertItem is Insert for a list. path[0] is an index, at most one past the end.
func (n *Node) insertItem(path []string, origin Origin, value *Node) (taken *Origin) {
	i, err := strconv.Atoi(path[0])
	switch {
	case err != nil || i < 0 || i > len(n.Items):
		return &n.Origin
	case len(path) > 1:
		if i == len(n.Items) {
			n.Items = append(n.Items, newContainer(path[1], origin))
		}
		return n.Items[i].Insert(path[1:], origin, value)
	case i < len(n.Items):
		return &n.Items[i].Origin
	}
	n.Items = append(n.Items, value)
	return nil
}

// newContainer returns an empty list if key is a number, and otherwise an empty map.
func newContainer(key string, origin Origin) *Node {
	if _, err := strconv.Atoi(key); err == nil {
		return &Node{Kind: List, Origin: origin}
	}
	return &Node{Kind: Map, Origin: origin}
}
