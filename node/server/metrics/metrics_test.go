package metrics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestCountConditions_PeersCannotCreateLabelValues(t *testing.T) {
	reports := condition.List{
		{Code: "Invented"},
		{Code: "AlsoInvented"},
		{Code: condition.NodeUnreachable, Node: "a"},
		{Code: condition.NodeUnreachable, Node: "b"},
	}.RootCauses(nil)
	want := map[conditionLabels]int{{unknownCode, condition.Warning}: 2, {condition.NodeUnreachable, condition.Warning}: 2}
	require.Equal(t, want, countConditions(reports))
}
