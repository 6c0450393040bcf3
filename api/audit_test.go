package api

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAuditEntry_DescribesEveryRoute(t *testing.T) {
	for route := range Routes() {
		require.NotEqual(t, route, AuditEntry{Route: route}.Action(), "add the route to auditActions")
	}
	require.Equal(t, "SSH", AuditEntry{Route: "SSH"}.Action())
	require.Equal(t, "change configuration (dry run)", AuditEntry{Route: ChangeConfig.Route, DryRun: true}.Action())
}
