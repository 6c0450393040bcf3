package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// testdata/mistakes holds real configurations that made users lose a machine. The golden file shows what happens when
// each is applied to a site: problems that the text reveals are reported before any machine tries it.
func TestCheckSite_ReportsRealWorldMistakes(t *testing.T) {
	good, err := os.ReadFile("testdata/mistakes/00-none.yaml")
	require.NoError(t, err)
	before, machine, _, err := SplitLocal("", good)
	require.NoError(t, err)
	dir := t.TempDir()
	parsedFlags := func(site []byte) *Config {
		c, _, err := Load(t.Context(), Sources{Dirs: []string{dir}, Overlay: map[string][]byte{
			dir + "/90_custom.yaml": site, dir + "/00_machine.yaml": machine,
		}})
		require.NoError(t, err)
		return c
	}
	files, err := filepath.Glob("testdata/mistakes/*.yaml")
	require.NoError(t, err)
	var table strings.Builder
	how := map[Restart]string{
		RestartNone: "taken", RestartAgent: "tried with another agent", RestartK3s: "tried with another K3s",
		RestartMachine: "tried by one machine, which restarts",
	}
	for _, file := range files {
		fmt.Fprintln(&table, filepath.Base(file))
		printf := func(what string, args ...any) { fmt.Fprintf(&table, "  "+what+"\n", args...) }
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		_, warnings, err := ParseSite("line", text)
		if invalid := new(InvalidError); errors.As(err, &invalid) {
			printf("refused: %s", invalid.Problems[0])
			continue
		}
		for _, w := range warnings {
			printf("warned of: %s", w)
		}
		site, _, _, err := SplitLocal("", text)
		require.NoError(t, err)
		changes := Diff(parsedFlags(before), parsedFlags(site), true, false)
		for _, change := range changes {
			if change.RejectReason != "" {
				printf("refused: %s: %s", change.Key, change.RejectReason)
			} else {
				printf("%s: %s: %s", how[change.Restart], change.Key, change.Text)
			}
		}
		if len(changes) == 0 {
			printf("nothing changes")
		}
	}
	golden(t, "testdata/mistakes.txt", table.String())
}
