package benchdoc

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSectionWrite_ReplacesOnlyItsSection(t *testing.T) {
	path := filepath.Join(t.TempDir(), "doc.md")
	require.NoError(t, os.WriteFile(path, []byte("# Doc\n\n<!-- bench:b:begin -->\nold\n<!-- bench:b:end -->\ntail\n"),
		0o600))
	require.NoError(t, Write(path, "b", "new\n", "make b"))
	require.NoError(t, Write(path, "c", "added", "make c"))
	require.NoError(t, Write(path, "c", "again", "make c"))
	origin := time.Now().UTC().Format(time.DateOnly) + ", on " + describeHost() + "."
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t,
		"# Doc\n\n<!-- bench:b:begin -->\nnew\n\n"+origin+"\nRepeat: `make b`\n<!-- bench:b:end -->\ntail\n\n"+
			"<!-- bench:c:begin -->\nagain\n\n"+origin+"\nRepeat: `make c`\n<!-- bench:c:end -->\n", string(got))

	require.NoError(t, os.WriteFile(path, []byte("<!-- bench:b:begin -->\nhalf"), 0o600))
	require.ErrorContains(t, Write(path, "b", "new", "make b"), "lacks")
}

func TestQuantile_UsesNearestRank(t *testing.T) {
	var values []time.Duration
	require.Zero(t, Quantile(values, 0.5))
	for i := range 20 {
		values = append(values, time.Duration(20-i)*time.Second)
	}
	require.Equal(t, 10*time.Second, Quantile(values, 0.5))
	require.Equal(t, 19*time.Second, Quantile(values, 0.95))
	require.Equal(t, 20*time.Second, Quantile(values, 1))
	require.Equal(t, "10.00 s (19.00)", FormatMedianP95(values))
}
