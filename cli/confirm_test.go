package cli

import (
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

// serveChanges serves the destructive endpoints, and counts the confirmed requests.
func serveChanges(t *testing.T) (runDir string, changes *atomic.Int32) {
	t.Helper()
	changes = new(atomic.Int32)
	apply := func(confirmed bool) bool {
		if confirmed {
			changes.Add(1)
		}
		return confirmed
	}
	return clitest.ServeHandlers(t, []api.Handler{
		api.Handle(api.ChangeMember, func(_ context.Context, req api.ChangeRequest) (api.Change, error) {
			if apply(req.Confirm) {
				return api.Change{ID: "A", State: api.ChangeDone}, nil
			}
			return api.Change{ID: "A", State: api.ChangePlanned}, nil
		}),
		api.Handle(api.Revoke, func(_ context.Context, req api.RevokeRequest) (api.RevokeResult, error) {
			return api.RevokeResult{ID: "A", Done: apply(req.Confirm)}, nil
		}),
		api.Handle(api.RecoverLedger, func(_ context.Context, req api.RecoveryRequest) (api.RecoveryPlan, error) {
			return api.RecoveryPlan{LostData: []string{"the last sale"}, Done: apply(req.Confirm)}, nil
		}),
		api.Handle(api.AbandonSite, func(_ context.Context, req api.AbandonRequest) (api.AbandonPlan, error) {
			return api.AbandonPlan{Done: apply(req.Confirm)}, nil
		}),
		api.Handle(api.MergeSite, func(_ context.Context, req api.MergeRequest) (api.MergePlan, error) {
			return api.MergePlan{Done: apply(req.Confirm)}, nil
		}),
		api.Handle(api.RestoreSnapshot, func(_ context.Context, req api.RestoreRequest) (api.Restore, error) {
			apply(req.Confirm)
			return api.Restore{Snapshot: req.Snapshot}, nil
		}),
		api.Handle(api.RemoveSnapshot, func(context.Context, string) (none api.Empty, _ error) {
			apply(true)
			return none, nil
		}),
		api.Handle(api.RotateToken, func(context.Context, api.Empty) (string, error) {
			apply(true)
			return "new", nil
		}),
	}), changes
}

func TestDestructiveCommands_RequireConfirmation(t *testing.T) {
	for _, command := range []string{
		"node leave --timeout 0", "node remove kiosk-7 --timeout 0", "node replace kiosk-7 --timeout 0",
		"node revoke kiosk-7", "site recover", "site abandon", "site merge --into 5a17e",
		"snapshot restore daily --timeout 0", "snapshot remove daily", "token rotate",
	} {
		t.Run(command, func(t *testing.T) {
			runDir, changes := serveChanges(t)
			run := func(code int, wantChanges int32, stdin string, flags ...string) clitest.Result {
				t.Helper()
				r := clitest.Run(t, stdin, append(append(strings.Fields(command), "--run-dir", runDir), flags...)...)
				require.Equal(t, code, r.Code, r.Stderr)
				require.Equal(t, wantChanges, changes.Swap(0))
				return r
			}
			preview := run(api.ExitOK, 0, "", "--dry-run").Stdout
			require.NotEmpty(t, preview)
			run(api.ExitOK, 0, "", "--dry-run", "--yes")
			unattended := run(api.ExitUsage, 0, "yes\n")
			require.Contains(t, unattended.Stderr, preview)
			require.Empty(t, unattended.Stdout)
			require.Contains(t, run(api.ExitOK, 1, "", "-y").Stderr, preview)

			clitest.FakeTerminal(t)
			run(api.ExitRefused, 0, "n\n")
			require.Contains(t, run(api.ExitOK, 1, "y\n").Stderr, preview)
		})
	}
}

func TestNodeRemove_ConfirmsOnlyVolumesThatWereShownOrNamed(t *testing.T) {
	volumes := []string{"shop/db", "shop/wal"}
	runDir := clitest.ServeHandlers(t, []api.Handler{
		api.Handle(api.ChangeMember, func(_ context.Context, req api.ChangeRequest) (api.Change, error) {
			if req.Confirm {
				return api.Change{ID: "A", State: api.ChangeDone}, api.CheckVolumeLoss(volumes, req.LoseVolumes)
			}
			return api.Change{ID: "A", Hostname: "kiosk-7", State: api.ChangePlanned, Volumes: volumes}, nil
		}),
	})
	run := func(stdin string, flags ...string) int {
		command := []string{"node", "remove", "kiosk-7", "--timeout=0", "--run-dir", runDir}
		return clitest.Run(t, stdin, append(command, flags...)...).Code
	}
	require.Equal(t, api.ExitRefused, run("", "--yes"))
	require.Equal(t, api.ExitRefused, run("", "--yes", "--lose-volumes=shop/db"))
	require.Equal(t, api.ExitOK, run("", "--yes", "--lose-volumes=shop/db,shop/wal"))
	clitest.FakeTerminal(t)
	require.Equal(t, api.ExitRefused, run("y\n"))
	require.Equal(t, api.ExitOK, run("kiosk-7\n"))
}

func TestDryRun_PrintsPlanInSelectedFormat(t *testing.T) {
	runDir, _ := serveChanges(t)
	args := []string{"--run-dir", runDir, "node", "remove", "kiosk-7", "--dry-run", "-o"}
	var plan api.Change
	require.NoError(t, json.Unmarshal([]byte(clitest.Run(t, "", append(args, "json")...).Stdout), &plan))
	require.Equal(t, api.ChangePlanned, plan.State)
	require.Contains(t, clitest.Run(t, "", append(args, "yaml")...).Stdout, "\nstate: planned\n")
}
