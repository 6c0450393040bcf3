package flags

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// SplitArgs splits the user's arguments into words. Kairos joins them into one line of a unit file, where "--disable
// traefik" is two words, and Muster matches that. The error quotes no argument, since they may contain secrets.
func SplitArgs(args []string) ([]string, error) {
	var all []string
	for i, arg := range args {
		words, err := Split(arg)
		if err != nil {
			return nil, fmt.Errorf("argument %d %w", i+1, err)
		}
		all = append(all, words...)
	}
	// K3s accepts a boolean's value only after "=". It would ignore everything after a separate "true" or "false".
	for i := len(all) - 1; i > 0; i-- {
		before, isBool := all[i-1], all[i] == "true" || all[i] == "false"
		if isBool && strings.HasPrefix(before, "-") && !strings.Contains(before, "=") {
			all = slices.Replace(all, i-1, i+1, before+"="+all[i])
		}
	}
	return all, nil
}

// Split splits a line at white space outside of single and double quotes, which are removed.
func Split(line string) ([]string, error) {
	if strings.ContainsAny(line, "\n\r\x00") {
		return nil, errors.New("must be one line")
	}
	var words []string
	var word strings.Builder
	var quote rune
	inside := false
	for _, c := range line {
		switch {
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0:
			word.WriteRune(c)
		case c == '"' || c == '\'':
			quote, inside = c, true
		case c == ' ' || c == '\t':
			if inside {
				words = append(words, word.String())
			}
			word.Reset()
			inside = false
		default:
			word.WriteRune(c)
			inside = true
		}
	}
	if quote != 0 {
		return nil, errors.New("has an unclosed quote")
	}
	if inside {
		words = append(words, word.String())
	}
	return words, nil
}

// Flag is a K3s flag and its value.
type Flag struct{ Name, Value string }

// Parse returns the flags in words. stray reports a word that belongs to no flag; K3s ignores it and everything after
// it.
func Parse(words []string) (all []Flag, stray bool) {
	for i := 0; i < len(words); i++ {
		if !strings.HasPrefix(words[i], "-") {
			stray = true
			continue
		}
		name, value, assigned := strings.Cut(strings.TrimLeft(words[i], "-"), "=")
		hasNext := i+1 < len(words)
		nextIsValue := hasNext && !strings.HasPrefix(words[i+1], "-")
		switch {
		case assigned:
		case hasNext && takesValue(name), nextIsValue && !isKnown(name):
			i++
			value = words[i]
		case isKnown(name) && !takesValue(name):
			value = "true"
		}
		all = append(all, Flag{name, value})
	}
	return all, stray
}

// ParseFile returns the flags in a K3s configuration file, sorted by name. It strips the "+" that appends to other
// files' values. The error may quote the file.
func ParseFile(text []byte) (all []Flag, err error) {
	entries, err := parseEntries(text)
	slices.SortStableFunc(entries, func(a, b entry) int { return strings.Compare(a.name, b.name) })
	for _, e := range entries {
		if len(e.values) == 0 {
			all = append(all, Flag{Name: e.name})
		}
		for _, value := range e.values {
			all = append(all, Flag{e.name, value})
		}
	}
	return all, err
}

// entry is a key of a K3s configuration file.
type entry struct {
	name    string
	values  []string
	appends bool // the key ends in "+"
}

// parseEntries returns the keys of a K3s configuration file in order. Like K3s, it accepts a repeated key.
func parseEntries(text []byte) (entries []entry, err error) {
	var document yaml.Node
	if err := yaml.Unmarshal(text, &document); err != nil || len(document.Content) == 0 {
		return nil, err
	}
	root := document.Content[0]
	if root.Kind != yaml.MappingNode {
		return nil, root.Decode(new(map[string]any)) // an error, unless the document is null
	}
	for pair := range slices.Chunk(root.Content, 2) {
		var e entry
		var value any
		e.name, e.appends = strings.CutSuffix(pair[0].Value, "+")
		if err := pair[1].Decode(&value); err != nil {
			return nil, err
		}
		values, isList := value.([]any)
		if !isList && value != nil {
			values = []any{value}
		}
		for _, value := range values {
			e.values = append(e.values, fmt.Sprint(value))
		}
		entries = append(entries, e)
	}
	return entries, nil
}

// Values returns the values of the named flag, in order.
func Values(all []Flag, name string) (values []string) {
	for _, f := range all {
		if f.Name == name {
			values = append(values, f.Value)
		}
	}
	return values
}
