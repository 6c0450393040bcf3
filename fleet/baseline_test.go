package fleet

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	rows, err := parseInventory(b.Load("file "+InventoryFile, []byte("name,ring\nshop,0\n")))
	require.NoError(t, err)
	require.Equal(t, "0", rows["shop"].labels[RingLabel])
	b.JSON("file "+confirmedPinsFile, Plan{}.confirmedPins)
	b.JSON("token record", tokenRecord{})
	b.JSON("relay record", relayRecord{})
}
