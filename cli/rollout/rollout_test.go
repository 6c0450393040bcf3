package rollout

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestMain(m *testing.M) { clitest.Main(m, NewCommand) }

func TestRolloutWatch_ReportsCauseOfHaltOnce(t *testing.T) {
	halted := api.Rollout{State: rollout.PhaseHalted, Conditions: condition.UpgradeNotHealthy.New().List().Explain(nil)}
	halted.Target.Digest = strings.Repeat("7", 64)
	cause := halted.Conditions.Paragraph()
	dir, err := os.MkdirTemp("", "muster") // socket paths must be short
	require.NoError(t, err)
	server, err := api.Serve(dir, api.SocketName, api.NewMux([]api.Handler{
		api.Handle(api.GetRollout, func(context.Context, api.Empty) (api.Rollout, error) { return halted, nil }),
	}), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(server.Close(), os.RemoveAll(dir))) })

	text := clitest.Run(t, "", "--run-dir", dir, "rollout", "status", "--watch")
	require.Equal(t, api.ExitFailed, text.Code)
	require.Equal(t, 1, strings.Count(text.Stdout+text.Stderr, cause))

	structured := clitest.Run(t, "", "--run-dir", dir, "rollout", "status", "--watch", "-o", "json")
	require.Equal(t, api.ExitFailed, structured.Code)
	require.Equal(t, 1, strings.Count(structured.Stderr, cause))
}
