package node

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestImageDate_IsZeroUnlessImageRecordsIt(t *testing.T) {
	path := t.TempDir() + "/os-release"
	require.Zero(t, imageDate(path))
	for release, want := range map[string]time.Time{
		"ID=debian\nMUSTER_PACKAGES_DATE=2026-12-02\n": time.Date(2026, 12, 2, 0, 0, 0, 0, time.UTC),
		"ID=debian\nMUSTER_PACKAGES_DATE=yesterday\n":  {},
		"ID=rocky\n": {},
	} {
		require.NoError(t, os.WriteFile(path, []byte(release), 0o644))
		require.Equal(t, want, imageDate(path), release)
	}
}
