package tree

import (
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Below applications.values.CHART, a cloud-config is a Helm values file. Helm reads YAML 1.1, converts it to JSON, and
// has its own rules for merging (LoadValues and MergeMaps in helm.sh/helm/v4/pkg/chart/v2/loader).

// IsChartValue reports whether path leads to a key inside a chart's values. It must have no dotted keys above that.
func IsChartValue(path []string) bool {
	return len(path) > 3 && path[0] == "applications" && path[1] == "values"
}

// holdsChartValues reports whether the keys of the map at path are Helm's. path may have dotted keys.
func holdsChartValues(path []string) bool {
	return strings.HasPrefix(strings.Join(path[:min(len(path), 3)], "."), "applications.values.")
}

// The words that are booleans in YAML 1.1, and strings in YAML 1.2.
var (
	legacyTrue  = []string{"y", "Y", "yes", "Yes", "YES", "on", "On", "ON"}
	legacyFalse = []string{"n", "N", "no", "No", "NO", "off", "Off", "OFF"}
)

// chartKey returns the string that Helm makes of a key, such as "true" of an unquoted on, and "16" of 0x10.
func chartKey(key *yaml.Node) string {
	var value any
	switch {
	case key.Style != 0, key.Decode(&value) != nil:
		return key.Value
	case slices.Contains(legacyTrue, key.Value):
		return "true"
	case slices.Contains(legacyFalse, key.Value):
		return "false"
	}
	switch value := value.(type) {
	case bool:
		return strconv.FormatBool(value)
	case int:
		return strconv.Itoa(value)
	case float64:
		return strconv.FormatFloat(value, 'g', -1, 32)
	}
	return key.Value
}

// keyStyle quotes the keys that yaml.v3 would write plainly, although Helm would not read them as strings.
func keyStyle(key string) yaml.Style {
	if key == "<<" || slices.Contains(legacyTrue, key) || slices.Contains(legacyFalse, key) {
		return yaml.DoubleQuotedStyle
	}
	return 0
}

// scalarStyle returns a style in which a scalar keeps its value when yaml.v3 writes it. That package drops the tag of
// `!!str yes`, adds lines to some folded strings, and loses the white space at the start of a block.
func scalarStyle(y *yaml.Node) yaml.Style {
	isTaggedString := y.Style == yaml.TaggedStyle && y.ShortTag() == "!!str"
	style := y.Style &^ yaml.TaggedStyle
	if style == yaml.FoldedStyle {
		style = yaml.LiteralStyle
	}
	startsWithSpace := strings.TrimLeft(y.Value, " \t\n") != y.Value
	if isTaggedString || startsWithSpace {
		return yaml.DoubleQuotedStyle
	}
	return style
}
