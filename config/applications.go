package config

import (
	"math"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/tree"
)

// keyValuesOmitted marks a cloud-config from which [WorkerPart] has removed the charts' values.
const keyValuesOmitted = "applications.values_omitted"

// Applications configures the charts of the site's bundle.
type Applications struct {
	Values        ChartValues
	ValuesOmitted bool // see WorkerPart
}

// ChartValues holds a Helm values file for each chart, by the chart's name in the bundle. Comments, indentation and
// the order of keys do not change that text.
type ChartValues map[string]Secret

// redacted returns the charts' names, each with "redacted" as its value.
func (v ChartValues) redacted() map[string]string {
	out := make(map[string]string, len(v))
	for name := range v {
		out[name] = redacted
	}
	return out
}

// chartNamePattern matches the names that Helm accepts for a release.
var chartNamePattern = regexp.MustCompile(`^[a-z0-9]([-a-z0-9.]{0,51}[a-z0-9])?$`)

func (d *decoder) decodeChartValues(key string, n *tree.Node) ChartValues {
	if n.Kind != tree.Map {
		d.Errorf(n.Origin, key, "must be a map from chart names to values, got %s", n.TypeName())
		return nil
	}
	all := ChartValues{}
	for _, e := range n.Entries {
		below := key + "." + tree.SafeKey(e.Key)
		switch {
		case !chartNamePattern.MatchString(e.Key):
			d.Errorf(e.Origin, below, "must be the name of a chart in the bundle, such as my-app")
		case !e.Value.IsNull() && e.Value.Kind != tree.Map:
			d.Errorf(e.Value.Origin, below, "must be a map of Helm values, got %s", e.Value.TypeName())
		case len(e.Value.Entries) > 0:
			text, err := yaml.Marshal(e.Value.Sorted().YAML())
			if err != nil { // the message may quote a value
				d.Errorf(e.Value.Origin, below, "cannot be encoded as YAML")
			}
			all[e.Key] = Secret(text)
		}
	}
	return all
}

// Canonical returns a form of a valid cloud-config that does not depend on comments, indentation or the order of keys.
// It is only for comparisons. It does not depend on what is usually each site's own either:
// applications.values and the table of nodes.
func Canonical(text []byte) []byte {
	root := parseRaw("", text)
	if root == nil {
		return text
	}
	rest := &tree.Node{Kind: tree.Map}
	if block := root.Get("applications"); block != nil {
		rest.Entries = slices.DeleteFunc(block.Entries, func(e tree.Entry) bool {
			return e.Key == "values" || "applications."+e.Key == keyValuesOmitted
		})
	}
	root.Set("applications", root.Origin, rest)
	root.Set("nodes", root.Origin, &tree.Node{Kind: tree.Map})
	canonical, err := encode(root.Sorted().YAML())
	if err != nil {
		return text
	}
	return canonical
}

// valueMark ends a line that [MaskSecrets] hides entirely. YAML does not allow this character.
const valueMark = "\x00"

// MarkValues prepares a cloud-config for a diff that [MaskSecrets] redacts. It marks the lines of applications.values,
// because any of them may hold a secret, whatever its key is called.
func MarkValues(text string) string {
	root := parseRaw("", []byte(text))
	block := root.Get("applications")
	values := block.Get("values")
	if !values.Is(tree.Map) {
		return text
	}
	first := values.Origin.Line
	end := math.MaxInt
	for _, e := range slices.Concat(root.Entries, block.Entries) {
		if e.Origin.Line > first {
			end = min(end, e.Origin.Line)
		}
	}
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if number := i + 1; number >= first && number < end && line != "" {
			lines[i] += valueMark
		}
	}
	return strings.Join(lines, "\n")
}
