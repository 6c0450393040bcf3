package node

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/vip"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file phase.json", phaseRecord{})
	b.JSON("file "+network.TokenFile, network.Tokens{})
	b.JSON("file uplink.json", []iface.Address{})
	b.JSON("file rescue.json", rescue.File{})
	b.JSON("file pins.json", []string{})
	b.JSON("protocol /muster/facts/1 body", site.Facts{})
	b.StrictJSON("bundle", bundle.Application{})

	lease := vip.Message{
		Kind: vip.Request, Version: 3, Round: 4, Claim: 5, Holding: true, Granted: true,
		Fitness: vip.Fitness{Service: 2, Leaving: true},
	}
	encoded, err := binary.Append(nil, binary.BigEndian, lease)
	require.NoError(t, err)
	b.Frozen("protocol /muster/vip/1", encoded)
}
