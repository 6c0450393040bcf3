package webhook

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
)

// A kind that cannot be configured would never be sent, and a configurable kind that no code records would never
// arrive.
func TestEventKinds_MatchRecordedEvents(t *testing.T) {
	eventPattern := regexp.MustCompile(`(?:[eE]vent|events\.add)\("([a-z -]+)"|\bLogDecisions\([^\n]*Event, "([a-z]+)"`)
	found := map[string]bool{}
	err := filepath.WalkDir("../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, match := range eventPattern.FindAllStringSubmatch(string(text), -1) {
			found[match[1]+match[2]] = true
		}
		return err
	})
	require.NoError(t, err)
	require.Equal(t, config.EventKinds, slices.Sorted(maps.Keys(found)))
	require.Subset(t, config.EventKinds, siteWideKinds)
}
