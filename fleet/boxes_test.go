package fleet

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config/tree"
)

func TestSizeDefaults_GiveTwoMastersOnlyWithAWitness(t *testing.T) {
	for key, masters := range map[string]string{"network_id": "1", "witness": "2", "relays": "2"} {
		p2p := &tree.Node{Kind: tree.Map}
		p2p.Set(key, tree.Origin{}, scalar("!!str", "relay1-c4yjerzf4etj2unqmetlrtv5ye@relay.example:443"))
		setSizeDefaults(p2p, map[string]string{boxesLabel: "2"})
		require.Equal(t, masters, field(p2p, "masters"), key)
	}
}
