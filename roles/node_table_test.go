package roles

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHardwareClaims_NameLaterMemberWithSameSerialOrMAC(t *testing.T) {
	for name, c := range map[string]struct {
		late            Member
		row             string
		isClaim, isHeir bool
	}{
		"other hardware":         {late: Member{Serial: "S9", MACs: "09"}},
		"no hardware":            {},
		"the serial number":      {late: Member{Serial: "S1", MACs: "09"}, isClaim: true, isHeir: true},
		"a MAC address":          {late: Member{Serial: "S9", MACs: "09 01"}, isClaim: true},
		"both":                   {late: Member{Serial: "S1", MACs: "01"}, isClaim: true, isHeir: true},
		"with a row of its own":  {late: Member{Serial: "S1", MACs: "09"}, row: "nuc9"},
		"the serial of a model":  {late: Member{Serial: "Default string", MACs: "09"}},
		"after it has been gone": {late: Member{Serial: "S1", Removed: true}},
	} {
		c.late.ID = "late"
		s := State{
			Members: []Member{
				{ID: "a", Serial: "S1", MACs: "01", Admission: AdmittedAsFounder},
				{ID: "b", Serial: "Default string", MACs: "02", Admission: AdmittedAsFounder},
				{ID: "c", Serial: "Default string", MACs: "03", Admission: AdmittedAsFounder},
				c.late,
			},
			Table: NodeTable{"nuc1": {Serial: "S1"}, "nuc9": {MAC: "09"}},
			Rows:  map[NodeID]string{"a": "nuc1", "late": c.row},
		}
		wantClaims := map[NodeID][]NodeID{}
		if c.isClaim {
			wantClaims["a"] = []NodeID{"late"}
		}
		require.Equal(t, wantClaims, s.HardwareClaims(), name)
		require.Equal(t, c.isHeir, len(s.Heirs("a")) == 1, name)
	}
}
