package commands

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestApprove_RecordsAddsAndWithdrawsApprovals(t *testing.T) {
	s, self := controllertest.NewLANSite(t), "m1"
	worker, machine := s.Join("w", roles.Worker), s.ID("new")
	c := &Commands{
		Agent: new(controllertest.Agent), Ledger: quorumLedger{fake: s.Ledger},
		Watch: siteFunc(func() (*site.Snapshot, error) { return s.SnapshotOf(self), nil }),
	}
	for _, step := range []struct {
		req  api.ApprovalRequest
		key  string
		want int // machines that key admits afterwards
	}{
		{api.ApprovalRequest{ID: string(machine), Hours: 1}, roles.ApprovalKey(machine), 1},
		{api.ApprovalRequest{ID: string(machine)}, roles.ApprovalKey(machine), 0},
		{api.ApprovalRequest{ID: string(worker), Hours: 1}, roles.ApprovalKey(worker), 0},
		{api.ApprovalRequest{Machines: 3, Hours: 1}, roles.KeyLANApproval, 3},
		{api.ApprovalRequest{Machines: 1, Hours: 1, Add: true}, roles.KeyLANApproval, 4},
		{api.ApprovalRequest{Machines: 2, Hours: 1}, roles.KeyLANApproval, 2},
		{api.ApprovalRequest{Hours: 1}, roles.KeyLANApproval, 0},
	} {
		_, err := c.Approve(t.Context(), step.req)
		require.NoError(t, err, step.req)
		record, _, err := roles.Read[roles.Approval](s.View(), step.key)
		require.NoError(t, err)
		require.Equal(t, step.want, record.Value.Machines, step.req)
	}

	_, err := c.Approve(t.Context(), api.ApprovalRequest{ID: "kiosk-7", Hours: 1})
	require.ErrorContains(t, err, "full ID")
	self = "w"
	_, err = c.Approve(t.Context(), api.ApprovalRequest{ID: string(machine), Hours: 1})
	require.ErrorIs(t, err, api.ErrRefused)
}
