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

// SetKey returns a cloud-config in which a key of the form BLOCK.NAME has another value. A nil value removes the key.
// Comments stay, unless anchors or merge keys would make the edit affect anything else.
func SetKey(text []byte, key string, value any) ([]byte, error) {
	root := parseRaw("", text)
	if root == nil {
		return nil, errors.New("the configuration is not a valid cloud-config")
	}
	var encoded *yaml.Node
	if value != nil {
		encoded = new(yaml.Node)
		if err := encoded.Encode(value); err != nil {
			return nil, fmt.Errorf("encode %s: %w", key, err)
		}
	}
	resolved := root.YAML()
	setKey(resolved, key, encoded)
	plain, err := encode(resolved)
	if err != nil {
		return nil, err
	}
	if key == "applications.values" { // their secrets may have other paths
		text = encryptedPathsComment.ReplaceAll(text, nil)
	}
	var document yaml.Node
	if yaml.Unmarshal(bytes.TrimPrefix(text, []byte(Headers[0]+"\n")), &document) == nil && len(document.Content) == 1 {
		setKey(document.Content[0], key, encoded)
		if commented, err := encode(&document); err == nil && tree.Equal(parseRaw("", commented), parseRaw("", plain)) {
			return commented, nil
		}
	}
	return plain, nil
}

func setKey(root *yaml.Node, key string, value *yaml.Node) {
	blockName, name, _ := strings.Cut(key, ".")
	setEntry(root, key, nil) // its dotted form
	block := ensureMap(root, blockName)
	if block.Kind != yaml.MappingNode {
		*block = yaml.Node{Kind: yaml.MappingNode}
	}
	setEntry(block, name, value)
	if len(block.Content) == 0 {
		setEntry(root, blockName, nil)
	}
}

// setEntry replaces, appends or, if value is nil, removes an entry of a map.
func setEntry(in *yaml.Node, name string, value *yaml.Node) {
	for i := 0; i+1 < len(in.Content); i += 2 {
		if in.Content[i].Value != name {
			continue
		}
		in.Content[i+1] = value
		if value == nil {
			in.Content = slices.Delete(in.Content, i, i+2)
		}
		return
	}
	if value != nil {
		in.Content = append(in.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: name}, value)
	}
}

// Value returns applications.values for [SetKey]. Each scalar keeps its form, so Helm reads the same values from it.
func (v ChartValues) Value() (map[string]*yaml.Node, error) {
	charts := map[string]*yaml.Node{}
	for name, text := range v {
		var document yaml.Node
		if yaml.Unmarshal([]byte(text), &document) != nil || len(document.Content) != 1 { // the error may quote a value
			return nil, fmt.Errorf("the values of the chart %s are malformed", name)
		}
		charts[name] = document.Content[0]
	}
	return charts, nil
}

var encryptedPathsComment = regexp.MustCompile(`(?m)^` + tree.EncryptedPathsPrefix + `.*\n`)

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
