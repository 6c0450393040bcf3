package charts

import (
	"flag"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite docs/reference/charts")

func TestDocumentCharts_MatchTheirTables(t *testing.T) {
	const dir = "../../docs/reference"
	page, err := os.ReadFile(filepath.Join(dir, "benchmarks.md"))
	require.NoError(t, err)
	files, err := Draw(string(page))
	require.NoError(t, err)
	for name, svg := range files {
		path := filepath.Join(dir, "charts", name)
		if *update {
			require.NoError(t, os.WriteFile(path, []byte(svg), 0o644))
		}
		stored, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, svg, string(stored), "%s is out of date. Run `make charts`.", name)
		require.Contains(t, string(page), "(charts/"+name+")")
	}
}

const testPage = `| other | a |
| --- | --- |
| x | 9 |

<!-- bench:test:begin -->
| name | a | b |
| --- | --- | --- |
| **x** | 1.5 s (2) | 3 s, 7 images |
| y | failed | 6 s |
| z | 1 s | 1 s |

| second | a | b |
| --- | --- | --- |
| x | 8 | 8 |
<!-- bench:test:end -->
`

func TestChartRead_SelectsFirstFigureOfCells(t *testing.T) {
	groups, err := chart{section: "test", rows: `^[xy]`, columns: []string{"b", "a"}}.read(testPage)
	require.NoError(t, err)
	require.Equal(t, []group{
		{label: "x", values: []value{{"3 s", 3}, {"1.5 s", 1.5}}},
		{label: "y", values: []value{{"6 s", 6}, {"failed", 0}}},
	}, groups)
}

func TestChartRead_FailsIfTheTableChanged(t *testing.T) {
	for name, c := range map[string]chart{
		"section": {section: "missing", columns: []string{"a"}},
		"column":  {section: "test", columns: []string{"missing"}},
		"rows":    {section: "test", columns: []string{"a"}, rows: "missing"},
	} {
		_, err := c.read(testPage)
		require.Error(t, err, name)
	}
}
