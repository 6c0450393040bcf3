package webui

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

func TestMergeConditions_NamesNodesAndDropsDuplicates(t *testing.T) {
	member := api.Status{ID: "a", Hostname: "kiosk-1", Conditions: condition.List{
		{Code: condition.PolicyDrift},
		{Code: condition.CoordinatorElection},
		condition.NodeUnreachable.New("duration", time.Second).About("c"),
	}.RootCauses(nil)}
	coordinator := api.Status{ID: "b", Hostname: "kiosk-2", Conditions: condition.List{
		{Code: condition.PolicyDrift},
		{Code: condition.CoordinatorElection},
		{Code: condition.DiskFull},
		condition.NodeUnreachable.New("duration", time.Minute).About("c"),
	}.RootCauses(nil)}
	var got []string
	for _, r := range mergeConditions(member, coordinator) {
		got = append(got, string(r.Code)+"/"+r.Hostname)
	}
	require.Equal(t, []string{
		"DiskFull/kiosk-2", "CoordinatorElection/", "PolicyDrift/kiosk-1", "NodeUnreachable/c", "PolicyDrift/kiosk-2",
	}, got)
}
