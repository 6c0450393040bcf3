package soak

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMeasureState_CountsCopiesButNotHardLinks(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"layer", "copy"} {
		require.NoError(t, os.WriteFile(name, make([]byte, 100), 0o600))
	}
	require.NoError(t, os.Link("layer", "link"))
	size, files := measureState(".")
	require.EqualValues(t, 200, size)
	require.Equal(t, 2, files)
}
