package pack

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"sort"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/sanitize"
)

// position is a line of an input file. Lines start at 1.
type position struct {
	path string
	line int
}

func (p position) String() string { return fmt.Sprintf("%s:%d", p.path, p.line) }

// errorf returns an [ErrSpec] that begins with the position.
func (p position) errorf(format string, args ...any) error {
	return inputError{fmt.Errorf("%s: %w", p, fmt.Errorf(format, args...))}
}

// inputError adds [ErrSpec] to an error without changing its text.
type inputError struct{ error }

func (e inputError) Unwrap() []error { return []error{ErrSpec, e.error} }

// yamlFile is a decoded file that can locate its values.
type yamlFile struct {
	path string
	root yaml.Node
}

// decodeFile decodes a file of at most one document into value. It rejects unknown keys.
func decodeFile(path string, text []byte, value any) (yamlFile, error) {
	documents, err := parseDocuments(text)
	f := yamlFile{path: path}
	switch {
	case err != nil:
		return f, locateError(path, text, err)
	case len(documents) == 0:
		return f, nil
	case len(documents) > 1:
		return f, position{path, documents[1].Line}.errorf("the file must contain only one YAML document")
	}
	f.root = *documents[0].Content[0]
	if item := findNode(&f.root, isEmptyItem); item != nil { // the decoder would drop it
		return f, position{path, item.Line}.errorf("the list has an empty item")
	}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	if err := decoder.Decode(value); err != nil {
		return f, locateError(path, text, err)
	}
	return f, nil
}

func parseDocuments(text []byte) (all []*yaml.Node, _ error) {
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		document := new(yaml.Node)
		if err := decoder.Decode(document); errors.Is(err, io.EOF) {
			return all, nil
		} else if err != nil {
			return nil, err
		}
		if key := findNode(document, isComplexKey); key != nil {
			return nil, fmt.Errorf("line %d: a key must not be a mapping or a list", key.Line)
		}
		all = append(all, document)
	}
}

// findNode returns the first node below parent that matches, or nil. match receives a node's parent and its index.
func findNode(parent *yaml.Node, match func(parent *yaml.Node, n int) bool) *yaml.Node {
	for n, child := range parent.Content {
		if match(parent, n) {
			return child
		}
		if found := findNode(child, match); found != nil {
			return found
		}
	}
	return nil
}

func isEmptyItem(parent *yaml.Node, n int) bool {
	return parent.Kind == yaml.SequenceNode && parent.Content[n].ShortTag() == "!!null"
}

func isComplexKey(parent *yaml.Node, n int) bool {
	return parent.Kind == yaml.MappingNode && n%2 == 0 && resolveAlias(parent.Content[n]).Kind != yaml.ScalarNode
}

func resolveAlias(node *yaml.Node) *yaml.Node { return cmp.Or(node.Alias, node) }

// at returns the position of a path of keys and list indexes, or of as much of the path as exists.
func (f yamlFile) at(path ...any) position {
	node := &f.root
	line := max(f.root.Line, 1)
	for _, step := range path {
		children := node.Content
		isList := node.Kind == yaml.SequenceNode
		node = new(yaml.Node)
		for n, child := range children {
			isKey := !isList && n%2 == 0
			switch {
			case isList && step == n:
				node = child
				line = child.Line
			case isKey && step == child.Value:
				node = children[n+1]
				line = child.Line
			}
		}
	}
	return position{f.path, line}
}

// yamlWording replaces the parts of the YAML library's messages that name Go types or quote values.
var yamlWording = []struct {
	pattern *regexp.Regexp
	with    string
}{
	{regexp.MustCompile(`field (.*) not found in type \S+`), `unknown key "$1"`},
	{regexp.MustCompile(`cannot unmarshal .* into \[\].*`), "expected a list"},
	{regexp.MustCompile(`cannot unmarshal .* into (pack\.|map\[).*`), "expected a mapping"},
	{regexp.MustCompile(`cannot unmarshal .* into (string|bool)`), "expected a $1"},
}

var linePrefix = regexp.MustCompile(`^line (\d+): `)

// locateError converts an error of the YAML library to an [ErrSpec] with a position.
func locateError(path string, text []byte, err error) error {
	message := strings.TrimPrefix(err.Error(), "yaml: ")
	if mismatch, ok := errors.AsType[*yaml.TypeError](err); ok {
		message = mismatch.Errors[0]
	}
	at := position{path, 1}
	if match := linePrefix.FindStringSubmatch(message); match != nil {
		at.line, _ = strconv.Atoi(match[1])
		message = message[len(match[0]):]
	}
	// A syntax error has no line, or that of the enclosing block. The shortest part of the file that has the same error
	// ends at the mistake.
	lines := bytes.SplitAfter(text, []byte("\n"))
	if n := sort.Search(len(lines), func(n int) bool {
		_, other := parseDocuments(bytes.Join(lines[:n+1], nil))
		return other != nil && other.Error() == err.Error()
	}); n < len(lines) {
		at.line = n + 1
	}
	message = sanitize.Line(message)
	for _, w := range yamlWording {
		message = w.pattern.ReplaceAllString(message, w.with)
	}
	return at.errorf("%s", message)
}

// rewordMismatch replaces the message of a value with the wrong type, and keeps its line.
func rewordMismatch(err error, message string) error {
	if mismatch, ok := errors.AsType[*yaml.TypeError](err); ok {
		return &yaml.TypeError{Errors: []string{linePrefix.FindString(mismatch.Errors[0]) + message}}
	}
	return err
}
