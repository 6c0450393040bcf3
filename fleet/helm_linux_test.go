package fleet

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/config"
)

// Spellings that YAML 1.1, YAML 1.2 and JSON treat differently. Each group of keys is one key for Helm.
var (
	keySpellings = [][]string{
		{"a", `"a"`},
		{"b"},
		{"args"},
		{"a.b"},
		{"on", "y", "True", `"true"`},
		{`"on"`},
		{"'n'"},
		{"16", "0x10", "020"},
		{"1.50", "'1.5'"},
		{`"<<"`},
		{"<<"},
		{"2001-01-01"},
		{`"~"`},
	}
	valueSpellings = []string{
		"", "~", "null", `"null"`, "''", "yes", `"yes"`, "!!str no", "!!str 1", "!!float 1", "Off", "true", "0755", "0o17",
		"089", "1_000", "1e3", "1.10", "12:30", "9007199254740993", "2001-01-01", "!!binary aGk=", "a b", "a # b", "'a: b'",
		`"\ttab\n"`, `"ü\u2028 "`, "=", "{}", "[]", "[a, ~, no]", "[--a, b]", "[{a: ~, on: 1}]", "{a: {b: ~}}", "*shared",
		"|\n  a\n   b", "|+\n  a\n", "|-\n\n  a", "|2\n    a\n  b", ">\n  a\n  b\n\n  c", ">\n  a\n    b\n  c", "a\n\n  b",
		"'a\n\n  b'", "\n- |2\n    a\n- >-\n  b\n   c", "|\n  a \n  \tb\n  ---",
	}
)

func indented(text string) string { return strings.ReplaceAll(text, "\n", "\n  ") }

// drawMap returns a block map, each of whose lines starts with a line break.
func drawMap(t *rapid.T, depth int) (text string) {
	for _, spellings := range rapid.Permutation(keySpellings).Draw(t, "keys")[:rapid.IntRange(3, 9).Draw(t, "size")] {
		key := rapid.SampledFrom(spellings).Draw(t, "key")
		switch {
		case key == "<<":
			text += "\n<<: " + rapid.SampledFrom([]string{"*shared", "[{a: first}, *shared]"}).Draw(t, "merged")
		case depth > 0 && rapid.Bool().Draw(t, "nested"):
			text += "\n" + key + ":" + indented(drawMap(t, depth-1))
		default:
			text += "\n" + key + ": " + rapid.SampledFrom(valueSpellings).Draw(t, "value")
		}
	}
	return text
}

// The values take the whole way: the fleet's merge or a node's, the site's decoder, and then Helm.
func TestLongRender_GivesChartTheSameValuesAsHelm(t *testing.T) {
	helm := os.Getenv("HELM_BIN")
	if helm == "" {
		out, err := exec.CommandContext(t.Context(), "../e2e/helm/build").Output()
		require.NoError(t, err, "build Helm")
		helm = strings.TrimSpace(string(out))
	}
	laptop, work := newLaptop(t), newLaptop(t)
	writeFiles(t, work, map[string]string{
		"till/Chart.yaml":            "{apiVersion: v2, name: till, version: 1.0.0}",
		"till/values.yaml":           "{a: {a: 1, b: {a: 2}}, b: 100m, args: [default]}",
		"till/templates/values.yaml": "values: {{ toPrettyJson .Values | indent 1 }}",
	})
	rapid.Check(t, func(rt *rapid.T) {
		template := func(files ...string) string {
			cmd := exec.CommandContext(t.Context(), helm, "template", "./till")
			cmd.Dir = work.SitesDir()
			for i, text := range files {
				writeFiles(t, work, map[string]string{fmt.Sprint(i): text})
				cmd.Args = append(cmd.Args, "-f", fmt.Sprint(i))
			}
			out, err := cmd.Output()
			require.NoError(rt, err, files)
			return string(out)
		}
		decode := func(text []byte) string {
			cfg, _, err := config.ParseSite("site", text)
			require.NoError(rt, err)
			return cfg.Applications.Values["till"].Reveal()
		}
		var files []string
		onNode := []byte("#cloud-config\n")
		for _, name := range []string{"base.yaml", "labels/ring=0.yaml", "sites/shop.yaml"} {
			values := "\nshared: &shared {a: inherited, b: {on: ~}}" + drawMap(rt, 2)
			overlay := "applications.values.till:" + indented(values) + "\n"
			files = append(files, values+"\n")
			writeFiles(t, laptop, map[string]string{name: overlay})
			var err error
			onNode, err = config.Merge(onNode, []byte(overlay))
			require.NoError(rt, err)
		}
		dir := openTestDirectory(t, laptop, map[string]string{InventoryFile: "name,ring\nshop,0"})
		desired, err := dir.Render(t.Context(), dir.Sites()...)
		require.NoError(rt, err)
		values := decode([]byte(desired[0].Text))
		require.Equal(rt, template(files...), template(values))
		require.Equal(rt, decode(onNode), values)
	})
}
