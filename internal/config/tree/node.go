package tree

import (
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"
)

// Kind says what a value is.
type Kind int

// The kinds of YAML.
const (
	Null Kind = iota
	Scalar
	List
	Map
)

// Node is a YAML value that knows its file. Aliases are resolved and merge keys applied.
type Node struct {
	Kind    Kind
	Origin  Origin
	Tag     string // of a scalar: !!str, !!int, !!bool …
	Text    string // of a scalar, as written
	Style   yaml.Style
	Entries []Entry // of a map, in the order written
	Items   []*Node // of a list

	Anchored bool // others may be made of it (&name)

	index map[string]int // of a map: key to entry
}

// ParseBool reads true or false as people write it, also in quotes; ok is false if it is neither.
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

// TypeName names the kind of a value to the person who wrote it.
func (n *Node) TypeName() string {
	switch n.Kind {
	case Null:
		return "nothing"
	case List:
		return "a list"
	case Map:
		return "a map"
	}
	switch n.Tag {
	case "!!int":
		return "a whole number"
	case "!!float":
		return "a number"
	case "!!bool":
		return "true or false"
	}
	return "text"
}

// Is reports whether n is of the given kind; n may be nil, which is of no kind.
func (n *Node) Is(kind Kind) bool { return n != nil && n.Kind == kind }

// IsNull reports whether n is nil or YAML's null.
func (n *Node) IsNull() bool { return n == nil || n.Kind == Null }

// IsBlank reports whether n is nil, null or an empty string.
func (n *Node) IsBlank() bool { return n.IsNull() || (n.Kind == Scalar && n.Text == "") }

// IsZero tells whether a value asks for nothing, so that nobody misses what it does.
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

// Equal tells whether two values mean the same, wherever and however they are written; nil is nothing.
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

// Get returns the value of a key, nil if n is no map that has it; n may be nil.
func (n *Node) Get(key string) *Node {
	if !n.Is(Map) {
		return nil
	}
	if i, ok := n.index[key]; ok {
		return n.Entries[i].Value
	}
	return nil
}

// Set gives a map's key a value, in the place of the one that it has.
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

// YAML turns the node back into what yaml.v3 decodes, lines and columns kept.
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
				Kind: yaml.ScalarNode, Tag: "!!str", Value: e.Key, Line: e.Origin.Line, Column: e.Origin.Column,
			}
			y.Content = append(y.Content, key, e.Value.YAML())
		}
	}
	return y
}

// Merge lays b over a as Kairos does: maps merge deeply, lists of maps concatenate, lists of anything else take in what
// they lack, and every other value of b replaces a's. Neither a nor b may be used afterwards. Arguments stay with their
// flags: of [--disable, a] and [--disable, b] Kairos makes --disable a b, and K3s passes over the last.
func Merge(a, b *Node) *Node { return merge("", a, b) }

func merge(key string, a, b *Node) *Node {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case a.Kind == Map && b.Kind == Map:
		for _, e := range b.Entries {
			a.Set(e.Key, e.Origin, merge(e.Key, a.Get(e.Key), e.Value))
		}
		a.Origin = b.Origin
		return a
	case a.Kind == Map && b.Kind == Null:
		return a // a block whose keys are all commented out
	case a.Kind == List && b.Kind == List:
		if key == "args" {
			a.Items = mergeArguments(a.Items, b.Items)
		} else {
			a.Items = mergeItems(a.Items, b.Items)
		}
		a.Origin = b.Origin
		return a
	}
	return b
}

func mergeItems(a, b []*Node) []*Node {
	if len(a) == 0 || a[0].Kind == Map {
		return append(a, b...)
	}
	type scalar struct{ tag, text string }
	present := make(map[scalar]bool, len(a))
	for _, item := range a {
		present[scalar{item.Tag, item.Text}] = true // what is no scalar has neither
	}
	for _, item := range b {
		if item.Kind != Scalar || !present[scalar{item.Tag, item.Text}] {
			a = append(a, item)
		}
	}
	return a
}

// mergeArguments adds the flags of b that a lacks, each with the words behind it. A file that is there twice, as from /oem and
// from config_url, changes nothing.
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

// groupByFlag parts arguments before each word that begins with a hyphen.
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

// Insert puts value under a dotted path, making the maps on the way. It returns the place that already holds a value, if
// one does: two maps join, anything else given twice is the author's mistake to settle.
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

// insertItem is place for a list: the first part of the path is an index, at most one past the end.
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

// newContainer is the empty list or map that can hold a key: a number is an index.
func newContainer(key string, origin Origin) *Node {
	if _, err := strconv.Atoi(key); err == nil {
		return &Node{Kind: List, Origin: origin}
	}
	return &Node{Kind: Map, Origin: origin}
}
