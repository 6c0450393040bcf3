package peer

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// writeModules writes three trivial peer modules and returns their parent directory.
func writeModules(t *testing.T) string {
	source := t.TempDir()
	for _, module := range modules {
		dir := filepath.Join(source, module)
		require.NoError(t, os.MkdirAll(dir, 0o700))
		for name, content := range map[string]string{
			"go.mod":  "module example.org/" + module + "\n\ngo 1.26.0\n\ntool example.org/" + module + "\n",
			"go.sum":  "",
			"main.go": "package main\n\nfunc main() {}\n",
		} {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
		}
	}
	return source
}

func TestPeerBuild_CachesByVersion(t *testing.T) {
	source, cache := writeModules(t), t.TempDir()
	builds := 0
	progress := func(string, ...any) { builds++ }

	first, err := Build(t.Context(), source, cache, progress)
	require.NoError(t, err)
	for _, module := range modules {
		require.FileExists(t, first.Path(module))
	}
	require.Equal(t, len(modules), builds)

	again, err := Build(t.Context(), source, cache, progress)
	require.NoError(t, err)
	require.Equal(t, first, again)
	require.Equal(t, len(modules), builds, "nothing is built again")

	require.NoError(t, os.WriteFile(filepath.Join(source, "nebula", "go.sum"), []byte("\n"), 0o600))
	other, err := Build(t.Context(), source, cache, progress)
	require.NoError(t, err)
	require.NotEqual(t, first, other)
}

func TestPeerBuild_FailureLeavesCacheEmpty(t *testing.T) {
	source, cache := writeModules(t), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(source, "wireguard", "main.go"), []byte("package main\n"), 0o600))
	_, err := Build(t.Context(), source, cache, func(string, ...any) {})
	require.ErrorContains(t, err, "build peer wireguard")
	require.ErrorContains(t, err, "function main is undeclared")

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = Build(ctx, source, cache, func(string, ...any) {})
	require.Error(t, err)

	left, err := os.ReadDir(cache)
	require.NoError(t, err)
	require.Empty(t, left)
}

// The tables of docs/reference/benchmarks.md name these versions, so change them only deliberately.
func TestPeerVersions_ArePinned(t *testing.T) {
	versions, err := Versions("../peers")
	require.NoError(t, err)
	require.Equal(t, map[string]string{
		"edgevpn":   "v0.35.3",
		"nebula":    "v1.10.3",
		"wireguard": "v0.0.0-20261024220952-b3bc704ef0ee",
	}, versions)
}

func TestPeerVersions_FailWithoutRequirement(t *testing.T) {
	_, err := Versions(writeModules(t))
	require.ErrorContains(t, err, "does not require")
	_, err = Versions(t.TempDir())
	require.ErrorIs(t, err, os.ErrNotExist)
}
