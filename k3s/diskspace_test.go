package k3s

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

func TestLargestVolume_NamesItsClaim(t *testing.T) {
	m := newMachine(t)
	m.write(upstream.StorageDir+"/"+DiskProbeFile, "x")
	name, _ := LargestVolume(t.Context(), m.root)
	require.Empty(t, name)
	require.Empty(t, Volumes(m.root))
	m.write(upstream.StorageDir+"/pvc-1_shop_cache/file", "x")
	m.write(upstream.StorageDir+"/pvc-2_shop_db/wal/file", strings.Repeat("x", 1<<20))
	name, _ = LargestVolume(t.Context(), m.root)
	require.Equal(t, "shop/db", name)
}
