package metrics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestCountConditions_PeersCannotCreateLabelValues(t *testing.T) {
	reports := condition.List{
		{Code: "Invented"},
		{Type: "Invented", Code: "AlsoInvented"},
		{Type: condition.TypeHardwareFault, Code: "FromTheFuture"},
		{Code: condition.NodeUnreachable, Node: "a"},
		{Code: condition.NodeUnreachable, Node: "b"},
	}.RootCauses(nil)
	want := map[conditionLabels]int{
		{condition.TypeUnknown, unknownCode, condition.Warning}:                       2,
		{condition.TypeHardwareFault, unknownCode, condition.Warning}:                 1,
		{condition.TypeNodeUnreachable, condition.NodeUnreachable, condition.Warning}: 2,
	}
	require.Equal(t, want, countConditions(reports))
}
