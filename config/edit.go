package config

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/tree"
)

// SetKey returns a cloud-config in which a key of the form NAME or BLOCK.NAME has another value. A nil value removes the
// key. Only the key's lines change. If anchors, merge keys or the layout prevent that, the whole text is rewritten,
// without its comments.
func SetKey(text []byte, key string, value any) ([]byte, error) {
	edited, _, err := Edit(text, key, value)
	return edited, err
}

// Edit is like [SetKey], and also reports whether the other lines are unchanged.
func Edit(text []byte, key string, value any) (edited []byte, isInPlace bool, err error) {
	root := parseRaw("", text)
	if root == nil {
		return nil, false, errors.New("the configuration is not a valid cloud-config")
	}
	var encoded *yaml.Node
	if value != nil {
		encoded = new(yaml.Node)
		if err := encoded.Encode(value); err != nil {
			return nil, false, fmt.Errorf("encode %s: %w", key, err)
		}
	}
	resolved := root.YAML()
	setKey(resolved, key, encoded)
	rewritten, err := encode(resolved)
	if err != nil {
		return nil, false, err
	}
	// YAML has many styles, so check that the edit of the lines has had the right effect and no other.
	edited = editText(text, key, encoded)
	got, want := parseRaw("", edited), parseRaw("", rewritten)
	if edited != nil && got != nil && tree.Equal(withoutEmptyBlocks(got), withoutEmptyBlocks(want)) {
		return edited, true, nil
	}
	return rewritten, false, nil
}

// withoutEmptyBlocks omits those of Muster's blocks that have no keys.
func withoutEmptyBlocks(root *tree.Node) *tree.Node {
	for name, known := range keyTree.children {
		if block := root.Get(name); block != nil && block.IsZero() && known.field == nil {
			root = root.Without(name)
		}
	}
	return root
}

// setKey sets or, if value is nil, removes a key in a tree without dotted keys. It removes a block with its last key.
func setKey(root *yaml.Node, key string, value *yaml.Node) {
	if blockName, name, isDotted := strings.Cut(key, "."); isDotted {
		key = blockName
		value = setEntry(ensureMap(root, blockName), name, value)
	}
	setEntry(root, key, value)
}

// setEntry replaces, appends or, if value is nil, removes an entry of a map. It returns the map, or nil if that is empty.
func setEntry(in *yaml.Node, name string, value *yaml.Node) *yaml.Node {
	if in.Kind != yaml.MappingNode {
		*in = yaml.Node{Kind: yaml.MappingNode}
	}
	switch i := indexOfKey(in, name); {
	case i >= 0 && value == nil:
		in.Content = slices.Delete(in.Content, i, i+2)
	case i >= 0:
		in.Content[i+1] = value
	case value != nil:
		in.Content = append(in.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: name}, value)
	}
	if len(in.Content) == 0 {
		return nil
	}
	return in
}

// indexOfKey returns the index of a key in a map's content, or -1.
func indexOfKey(in *yaml.Node, name string) int {
	for i := 0; i+1 < len(in.Content); i += 2 {
		if in.Content[i].Value == name {
			return i
		}
	}
	return -1
}

func isBlockMap(n *yaml.Node) bool { return n.Kind == yaml.MappingNode && n.Style&yaml.FlowStyle == 0 }

// otherLineBreaks are counted as lines by the YAML parser, but not by editText.
var otherLineBreaks = regexp.MustCompile(`\r([^\n]|$)|[\x{85}\x{2028}\x{2029}]`)

// editText replaces the lines of a key, or returns nil. The result may be wrong, so the caller must check it.
func editText(text []byte, key string, value *yaml.Node) []byte {
	var document yaml.Node
	isParsed := yaml.Unmarshal(text, &document) == nil && len(document.Content) == 1
	if !isParsed || !isBlockMap(document.Content[0]) || otherLineBreaks.Match(text) {
		return nil
	}
	lines := slices.Collect(bytes.Lines(text))
	from, to, entry := planEdit(lines, document.Content[0], len(lines), key, value)
	if from > 0 && !bytes.HasSuffix(lines[from-1], []byte("\n")) {
		entry = "\n" + entry
	}
	if bytes.Contains(text, []byte("\r\n")) {
		entry = strings.ReplaceAll(entry, "\n", "\r\n")
	}
	text = bytes.Join(slices.Replace(lines, from, to, []byte(entry)), nil)
	if tree.IsEmpty(text) { // an empty file is invalid
		text = append(bytes.TrimRight(text, "\n"), "\np2p:\n"...)
	}
	return text
}

// planEdit returns the text that must replace lines[from:to] to set a key in a block-style map, which ends before
// lines[end]. A key whose block is missing is appended in its dotted form.
func planEdit(lines [][]byte, in *yaml.Node, end int, key string, value *yaml.Node) (from, to int, entry string) {
	blockName, name, _ := strings.Cut(key, ".")
	column := in.Content[0].Column
	i := indexOfKey(in, key)
	if i < 0 {
		i = indexOfKey(in, blockName)
	}
	if i < 0 {
		return end, end, formatEntry(column, key, value)
	}
	found, old := in.Content[i], in.Content[i+1]
	if i+2 < len(in.Content) {
		end = in.Content[i+2].Line - 1
	}
	end = lastLine(lines, found, end)
	switch {
	case found.Value != key && isBlockMap(old):
		return planEdit(lines, old, end, name, value)
	case found.Value != key:
		old.FootComment = "" // its lines remain
		value = setEntry(old, name, value)
	case value != nil && value.Kind == yaml.ScalarNode:
		value.LineComment = old.LineComment
	}
	return found.Line - 1, end, formatEntry(column, found.Value, value)
}

// formatEntry returns the lines of a key that starts in a column. They are empty if value is nil or cannot be encoded.
func formatEntry(column int, key string, value *yaml.Node) (entry string) {
	if value == nil {
		return ""
	}
	text, _ := encode(setEntry(new(yaml.Node), key, value))
	for line := range strings.Lines(strings.TrimPrefix(string(text), Headers[0]+"\n")) {
		entry += strings.Repeat(" ", column-1) + line
	}
	return entry
}

// lastLine returns the last line of a key's value, which is at most last. The comments that follow it belong to the next
// key, unless they are indented like the value.
func lastLine(lines [][]byte, key *yaml.Node, last int) int {
	for last > key.Line {
		line := lines[last-1]
		text := bytes.TrimLeft(line, " ")
		if blank := len(bytes.TrimSpace(line)) == 0; !blank && (text[0] != '#' || len(line)-len(text) >= key.Column) {
			break
		}
		last--
	}
	return last
}

// ChangedPaths returns the sorted paths, such as "till.payment.key", at which v has a value that other does not have.
func (v ChartValues) ChangedPaths(other ChartValues) (paths []string) {
	var compare func(path string, a, b any)
	compare = func(path string, a, b any) {
		fields, isMap := a.(map[string]any)
		others, _ := b.(map[string]any)
		switch {
		case a == nil:
		case isMap:
			for _, key := range sortedKeys(fields) {
				compare(path+"."+tree.SafeKey(key), fields[key], others[key])
			}
		case !reflect.DeepEqual(a, b):
			paths = append(paths, path)
		}
	}
	for _, chart := range sortedKeys(v) {
		var a, b any
		if yaml.Unmarshal([]byte(v[chart]), &a) == nil && yaml.Unmarshal([]byte(other[chart]), &b) == nil {
			compare(chart, a, b)
		}
	}
	return paths
}
