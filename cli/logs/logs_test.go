package logs

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestLogs_ReadsAllPagesAndFollowsUntilRefused(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	dir, err := os.MkdirTemp("", "muster") // socket paths must be short
	require.NoError(t, err)
	journal := func(_ context.Context, req api.JournalRequest) (api.JournalPage, error) {
		switch {
		case req.Cursor == "" && req.Seconds >= 600 && req.Seconds < 3600:
			return api.JournalPage{Lines: []string{string(req.Source)}, Cursor: "1", More: true}, nil
		case req.Source == api.LogKernel:
			return api.JournalPage{}, nil
		case req.Cursor == "1":
			return api.JournalPage{Lines: []string{"second"}, Cursor: "2"}, nil
		}
		return api.JournalPage{}, api.ErrRefused
	}
	server, err := api.Serve(dir, api.SocketName, api.NewMux([]api.Handler{api.Handle(api.GetJournal, journal)}),
		slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(server.Close(), os.RemoveAll(dir))) })

	r := clitest.Run(t, "", "logs", "--since", "10m", "-o", "json", "--run-dir", dir)
	require.JSONEq(t, `["agent", "second"]`, r.Stdout)
	r = clitest.Run(t, "", "logs", "k3s", "--since", "10m", "-f", "--run-dir", dir)
	require.Equal(t, "k3s\nsecond\n", r.Stdout)
	require.Equal(t, api.ExitRefused, r.Code)
	r = clitest.Run(t, "", "logs", "kernel", "--run-dir", dir)
	require.Empty(t, r.Stdout)
	require.Contains(t, r.Stderr, "no lines")
}
