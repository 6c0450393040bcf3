package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func respond[T any](e api.Endpoint[api.Empty, T], response T) api.Handler {
	return api.Handle(e, func(context.Context, api.Empty) (T, error) { return response, nil })
}

// The site has three masters, and is in the middle of a good upgrade.
func TestEverydayCommands_KeepInternalWordsForWideAndJSON(t *testing.T) {
	onTrial := condition.ImageOnTrial.New("image", "v2").List().Explain(nil)
	dir := clitest.ServeHandlers(t, []api.Handler{
		respond(api.GetStatus, api.Status{
			ID: "A", Hostname: "a", Site: "5a17e", Phase: api.PhaseRunning, Role: roles.Master, Address: "10.187.0.1",
			Coordinator: "A", Voters: []string{"A", "B", "C"}, Quorum: true, Members: 3, Masters: 3, VPN: "user",
			Slot: "active", ImageVersion: "v2", Health: apitest.Health(), Conditions: onTrial,
			FaultTolerance: api.FaultTolerance{Masters: 3, Online: 3, Failures: 1}, DiskEncryption: api.DiskEncryptionNone,
		}),
		respond(api.GetNodes, []api.Node{{ID: "A", Hostname: "a", Address: "10.187.0.1", Phase: api.PhaseRunning, Slot: "active"}}),
		respond(api.GetRollout, api.Rollout{
			Target: api.RolloutTarget{Version: "v2", Digest: "sha256:77"}, State: rollout.PhaseCanary,
			Machines: []api.RolloutMachine{
				{Hostname: "a", Step: rollout.Restarting, Conditions: onTrial},
				{Hostname: "b", Step: rollout.Staging},
				{Hostname: "c", Step: rollout.Soaking},
			},
		}),
	})
	run := func(command string) string {
		r := clitest.Run(t, "", append([]string{"--run-dir", dir}, strings.Fields(command)...)...)
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		return r.Stdout + r.Stderr
	}
	for _, command := range []string{"status", "nodes", "why", "rollout status"} {
		assert.Empty(t, apitest.InternalWords(run(command)), command)
	}
	for command, words := range map[string][]string{
		"status -o wide":         {"voter", "coordinator", "phase", "mesh", "vpn", "slot"},
		"status -o json":         {"voter", "coordinator", "phase", "vpn", "slot", "ledger"},
		"nodes -o wide":          {"phase", "mesh", "slot"},
		"why -o wide":            {"ledger"},
		"rollout status -o json": {"canary", "staging", "soak"},
	} {
		assert.Subset(t, apitest.InternalWords(run(command)), words, command)
	}
}
