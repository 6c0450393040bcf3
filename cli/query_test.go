package cli

import (
	"log/slog"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/clitest"
)

func TestWhy_ExitsWithOneOnlyWhenUnhealthy(t *testing.T) {
	for code, want := range map[condition.Code]int{
		condition.NodeUnreachable: api.ExitOK, condition.CoordinatorElection: api.ExitOK, condition.DiskFull: api.ExitFailed,
	} {
		status := api.Status{Phase: api.PhaseRunning, Conditions: condition.List{{Code: code}}.RootCauses(nil)}
		dir := t.TempDir()
		routes := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _ = api.WriteJSON(w, status) })
		server, err := api.Serve(dir, api.SocketName, routes, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		for _, args := range [][]string{{"why"}, {"why", "-o", "json"}} {
			r := clitest.Run(t, "", append(args, "--run-dir", dir)...)
			require.Equal(t, want, r.Code, code)
			require.Contains(t, r.Stdout, code)
			require.Empty(t, r.Stderr)
		}
		require.NoError(t, server.Close())
	}
}
