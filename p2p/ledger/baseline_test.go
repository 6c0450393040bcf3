package ledger

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/p2p/ledger/replica"
	"github.com/muster-edge/muster/roles"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+metaFile, meta{})
	b.JSON("file "+anchorFile, anchor{})
	b.JSON("record "+roles.PrefixRecovery, Recovery{})
	b.JSON("record "+roles.PrefixPromotion, promotion{})
	b.JSON("protocol "+string(protocolEnrol)+" signed", EnrolmentRequest{})
	for id, pair := range map[string][2]any{
		string(protocolEnrol):   {enrolRequest{}, enrolResponse{}},
		string(protocolFollow):  {followRequest{}, followStatus{}},
		string(protocolMerge):   {mergeRequest{}, mergeResponse{}},
		string(protocolPropose): {proposeRequest{}, proposeResponse{}},
		string(protocolSync):    {syncRequest{}, syncResponse{}},
	} {
		b.JSON("protocol "+id+" request", pair[0])
		b.JSON("protocol "+id+" response", pair[1])
	}
	batch := []replica.Command{{Prev: 1, Index: 2, Data: []byte("command")}}
	b.Frozen("protocol "+string(protocolFollow)+" batch", encodeCommands(batch))
}
