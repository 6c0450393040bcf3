package why

import (
	"log/slog"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/clitest"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestWhy_ExitsWithOneOnlyWhenDegraded(t *testing.T) {
	code := condition.DiskFull
	withDisks := func(state api.CheckState) api.Status {
		return api.Status{Site: "5a17e", Health: apitest.Health(api.Check{Name: api.CheckDisks, State: state})}
	}
	for name, c := range map[string]struct {
		status api.Status
		want   int
	}{
		"healthy":  {withDisks(api.CheckPassing), api.ExitOK},
		"updating": {withDisks(api.CheckInterrupted), api.ExitOK},
		"degraded": {withDisks(api.CheckFailing), api.ExitFailed},
		"no site":  {api.Status{}, api.ExitFailed},
	} {
		c.status.Conditions = condition.List{{Code: code}}.RootCauses(nil)
		dir := t.TempDir()
		routes := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _ = api.WriteJSON(w, c.status) })
		server, err := api.Serve(dir, api.SocketName, routes, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		for _, args := range [][]string{{"why"}, {"why", "-o", "json"}} {
			r := clitest.Run(t, "", append(args, "--run-dir", dir)...)
			require.Equal(t, c.want, r.Code, name)
			require.Contains(t, r.Stdout, code)
			require.Empty(t, r.Stderr)
		}
		require.NoError(t, server.Close())
	}
}
