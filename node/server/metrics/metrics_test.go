package metrics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestCountByCode_PeersCannotCreateLabelValues(t *testing.T) {
	reports := condition.List{
		{Code: "Invented"},
		{Code: "AlsoInvented"},
		{Code: condition.NodeUnreachable, Node: "a"},
		{Code: condition.NodeUnreachable, Node: "b"},
	}.Report(nil)
	require.Equal(t, map[condition.Code]int{unknownCode: 2, condition.NodeUnreachable: 2}, countByCode(reports))
}
