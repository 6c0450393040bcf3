package k3s

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+filepath.Base(metaFile), datastoreMeta{})
	b.JSON("file "+SysctlBackupFile, map[string]string{})
	b.JSON("file snapshot.json", snapshot.Snapshot{})
	b.JSON("file sealed.age", archive.Header{})

	// If the hashes differed, a new agent would restart the K3s that an old one started.
	settings, err := Spec{
		Role: Server, Args: []string{"--disable=traefik"}, NodeIP: netip.MustParseAddr("192.0.2.1"),
		AgentToken: "text", TokenEpoch: 1, TLSSANs: []string{"192.0.2.2"}, Mirror: "http://127.0.0.1:1005",
	}.startConfig("v1.36.1+k3s1")
	require.NoError(t, err)
	last := lastStart{path: filepath.Join(t.TempDir(), settingsFile)}
	require.NoError(t, last.save(settings))
	text, err := os.ReadFile(last.path)
	require.NoError(t, err)
	b.Frozen("file "+settingsFile, text)
	loaded, err := last.load()
	require.NoError(t, err)
	require.Equal(t, settings, loaded)
}
