package tree

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"sort"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Limits for one file. They far exceed any real cloud-config, and are safe on a machine with 1 GB of memory.
const (
	MaxDepth = 64      // nesting of maps and lists
	MaxNodes = 100_000 // values, after aliases are expanded
	MaxText  = 4 << 20 // bytes of keys and values, after aliases are expanded
)

// maxBisectSize is the size of the largest file, in bytes, on which findErrorLine runs. It parses the file about a
// dozen times.
const maxBisectSize = 64 << 10

// Read parses a YAML file. It returns nil if the file is rejected, and a Null node if it is empty.
func Read(name string, data []byte, r *Report) *Node {
	document, err := parseYAML(data)
	if err != nil {
		line, text := ExplainError(err)
		if len(data) <= maxBisectSize {
			line = findErrorLine(data, err)
		}
		if at, cause := findInvisible(data, line); cause != "" {
			line, text = at, cause
		}
		r.Errorf(Origin{File: name, Line: line}, "", "%s", text)
		return nil
	}
	if document == nil {
		return &Node{Kind: Null, Origin: Origin{File: name}}
	}
	c := converter{file: name, report: r}
	root, ok := c.convert(document, 0)
	if !ok {
		return nil
	}
	return root
}

// IsEmpty reports whether data is valid YAML without a value.
func IsEmpty(data []byte) bool {
	document, err := parseYAML(data)
	return err == nil && (document == nil || document.Tag == "!!null")
}

var errTwoDocuments = errors.New("a second YAML document starts here; only one is allowed")

func parseYAML(data []byte) (*yaml.Node, error) {
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	var document, second yaml.Node
	if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	if err := decoder.Decode(&second); err == nil {
		return nil, fmt.Errorf("yaml: line %d: %w", second.Line, errTwoDocuments)
	} else if !errors.Is(err, io.EOF) {
		return nil, err
	}
	if len(document.Content) == 0 {
		return nil, nil
	}
	return document.Content[0], nil
}

var yamlLine = regexp.MustCompile(`^line (\d+): `)

// CutLineNumber splits the line number from a yaml.v3 message. line is 0 if there is none.
func CutLineNumber(message string) (line int, rest string) {
	m := yamlLine.FindStringSubmatch(message)
	if m == nil {
		return 0, message
	}
	line, _ = strconv.Atoi(m[1]) // cannot overflow: it was printed from an int
	return line, message[len(m[0]):]
}

// findErrorLine returns the line of a syntax error. yaml.v3 reports the start of the enclosing map, or no line. A
// prefix of the file fails with the same error only if it includes the bad line, so a binary search finds it.
func findErrorLine(data []byte, err error) int {
	lines := bytes.SplitAfter(data, []byte("\n"))
	ends, end := make([]int, len(lines)), 0
	for i, line := range lines {
		end += len(line)
		ends[i] = end
	}
	broken := sort.Search(len(lines), func(i int) bool {
		_, shorter := parseYAML(data[:ends[i]])
		return shorter != nil && shorter.Error() == err.Error()
	})
	return min(broken+1, len(lines))
}

const reservedCharHint = "a value starts with a reserved character such as % or @; put the value in quotes"

// syntaxHints maps yaml.v3's syntax errors to their usual causes.
var syntaxHints = []struct{ match, hint string }{
	{"unknown anchor", "an alias (*) refers to an undefined anchor (&); quote values that start with *"},
	{"could not find expected ':'", "missing colon; a multi-line string must be indented more than its key"},
	{"did not find expected key", "unexpected content; check the line's indentation and quotes"},
	{"did not find expected '-'", "a list item does not start with a hyphen; check its indentation"},
	{"did not find expected ','", "missing closing bracket or comma"},
	{"did not find expected <document start>", "the line is indented less than the first line of the file"},
	{"did not find expected comment or line break", "a block string must start on the line after | or >"},
	{"mapping values are not allowed", "unexpected colon or too much indentation; quote strings that contain a " +
		"colon followed by a space"},
	{"block sequence entries are not allowed", "a list must start on the line after its key"},
	{"unexpected end of stream", "missing closing quote"},
	{"unknown escape character", "invalid backslash escape in double quotes; use single quotes"},
	{"cannot start any token", reservedCharHint},
	{"unknown directive name", reservedCharHint},
	{"expected alphabetic or numeric character", reservedCharHint},
	{"expected node content", "missing value or unmatched bracket"},
	{"undefined tag handle", reservedCharHint},
}

// ExplainError returns the line and a description of a yaml.v3 error. It removes quoted text, which may be secret: YAML
// reports an unquoted token that starts with * as an "unknown anchor".
func ExplainError(err error) (line int, text string) {
	line, text = CutLineNumber(strings.TrimPrefix(err.Error(), "yaml: "))
	if typed, ok := errors.AsType[*yaml.TypeError](err); ok && len(typed.Errors) > 0 {
		line, text = CutLineNumber(typed.Errors[0])
	}
	if errors.Is(err, errTwoDocuments) {
		return line, errTwoDocuments.Error()
	}
	for _, h := range syntaxHints {
		if strings.Contains(text, h.match) {
			return line, "not valid YAML: " + h.hint
		}
	}
	if strings.ContainsAny(text, "'\"`\n") {
		text, _, _ = strings.Cut(text, "\n")
		for _, quote := range []string{"'", "\"", "`"} {
			if before, _, found := strings.Cut(text, quote); found {
				text = before + "…"
			}
		}
	}
	return line, "not valid YAML: " + text
}

// converter converts yaml.v3 nodes to Nodes and enforces the limits.
type converter struct {
	file        string
	report      *Report
	nodes       int
	textBytes   int
	keys        []string // that lead to the current value
	path        []string // keys, sanitized
	aliasOrigin *Origin  // the outermost alias being expanded, where limit errors are reported
}

// convert converts y. It returns false if the file must be rejected, for example because it exceeds a limit.
func (c *converter) convert(y *yaml.Node, depth int) (*Node, bool) {
	n := &Node{Origin: Origin{c.file, y.Line, y.Column}, Anchored: y.Anchor != ""}
	pos := n.Origin
	if c.aliasOrigin != nil {
		pos = *c.aliasOrigin
	}
	if c.nodes++; c.nodes > MaxNodes {
		c.report.Errorf(pos, "", "more than %d values after alias expansion", MaxNodes)
		return nil, false
	}
	if !c.addText(pos, y.Value) {
		return nil, false
	}
	if depth > MaxDepth {
		c.report.Errorf(pos, "", "nested deeper than %d levels", MaxDepth)
		return nil, false
	}
	switch y.Kind {
	case yaml.AliasNode:
		if c.aliasOrigin == nil {
			c.aliasOrigin = &pos
			defer func() { c.aliasOrigin = nil }()
		}
		return c.convert(y.Alias, depth+1)
	case yaml.ScalarNode:
		n.Tag, n.Text, n.Style = y.ShortTag(), y.Value, scalarStyle(y)
		if n.Tag != "!!null" {
			n.Kind = Scalar
		}
		if key, value, _ := strings.Cut(y.Value, ":"); y.Style == 0 && key != "" && DescribeInvisible(firstRune(value)) != "" {
			c.report.Errorf(pos, "", "the colon is followed by %s", DescribeInvisible(value))
		}
		if y.Style == 0 && hasSmartQuote(y.Value) {
			c.report.Warnf(pos, "", "starts with a typographic quote, which becomes part of the value; replace it "+
				"with \" or '")
		}
	case yaml.SequenceNode:
		n.Kind = List
		for _, child := range y.Content {
			item, ok := c.convert(child, depth+1)
			if !ok {
				return nil, false
			}
			n.Items = append(n.Items, item)
		}
	case yaml.MappingNode:
		n.Kind = Map
		return n, c.convertMap(n, y, depth)
	}
	return n, true
}

// addText counts a key or value, and reports whether the file is still within MaxText.
func (c *converter) addText(pos Origin, text string) bool {
	if c.textBytes += len(text); c.textBytes > MaxText {
		c.report.Errorf(pos, "", "more than %d MiB of text after alias expansion", MaxText>>20)
		return false
	}
	return true
}

func (c *converter) convertMap(n *Node, y *yaml.Node, depth int) bool {
	isHelms := holdsChartValues(c.keys)
	written := map[string]int{} // the lines of the keys that are not inherited
	for i := 0; i+1 < len(y.Content); i += 2 {
		key := y.Content[i]
		origin := Origin{c.file, key.Line, key.Column}
		for hops := 0; key.Kind == yaml.AliasNode && hops < MaxDepth; hops++ {
			key = key.Alias
		}
		if key.Kind == yaml.MappingNode && key.Style&yaml.FlowStyle != 0 {
			c.report.Errorf(origin, strings.Join(c.path, "."), "starts with {{, which YAML parses as a nested map; "+
				"put the template in quotes")
			return false
		}
		if key.Kind != yaml.ScalarNode {
			c.report.Errorf(origin, "", "a key must be a string")
			return false
		}
		if !c.addText(origin, key.Value) {
			return false
		}
		if what := DescribeInvisible(key.Value); what != "" {
			c.report.Errorf(origin, strings.Join(c.path, "."), "a key contains %s", what)
			return false
		}
		c.keys = append(c.keys, key.Value)
		c.path = append(c.path, SafeKey(key.Value))
		path := strings.Join(c.path, ".")
		value, ok := c.convert(y.Content[i+1], depth+1)
		c.keys = c.keys[:len(c.keys)-1]
		c.path = c.path[:len(c.path)-1]
		if !ok {
			return false
		}
		if key.ShortTag() == "!!merge" {
			c.inherit(n, value, isHelms)
			continue
		}
		name := key.Value
		if isHelms {
			name = chartKey(key)
		}
		if line, twice := written[name]; twice {
			c.report.Errorf(origin, path, "duplicate key; merge it with the one on line %d", line)
			continue
		}
		written[name] = origin.Line
		n.Set(name, origin, value)
	}
	return true
}

// inherit applies the value of a merge key (<<) to n. For Helm, it overrides the keys that are written above it.
func (c *converter) inherit(n, value *Node, overrides bool) {
	sources := []*Node{value}
	if value.Kind == List {
		sources = value.Items
	}
	if overrides {
		slices.Reverse(sources) // the first still wins
	}
	for _, from := range sources {
		if from.Kind != Map {
			c.report.Errorf(from.Origin, "<<", "must refer to a map, got %s", from.TypeName())
			continue
		}
		for _, e := range from.Entries {
			if overrides || n.Get(e.Key) == nil {
				n.Set(e.Key, e.Origin, e.Value)
			}
		}
	}
}
