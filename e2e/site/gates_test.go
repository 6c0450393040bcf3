package site

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// A ConfigMap stands for a volume. The worker's first reboot skips the gate and a failing hook; its second waits for both.
func TestLongGates_HoldRebootsWithoutLeaseOrCordon(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Extra = map[string]any{
		"upgrade.wait_for": []any{map[string]any{
			"apiVersion": "v1", "kind": "ConfigMap", "namespace": "*", "selector": "volume",
			"for": "jsonpath={.data.robustness}=healthy|unknown",
		}},
		"stages": map[string]any{"muster.restart": []any{map[string]any{"commands": []string{"test -e /usr/local/backed-up"}}}},
	}
	s := startSite(t, 2, config)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	asked := filepath.Join(s.NodeDir(worker), "usr-local", "asked")
	kubectl := func(args ...string) string {
		out, err := s.kubectl(args...)
		require.NoError(t, err, out)
		return out
	}
	hasNoLease := func() error {
		rows, err := s.ledger(master, roles.KeyRollout)
		if err == nil && slices.ContainsFunc(rows, func(d decision) bool { return bytes.Contains(d.Value, []byte(`"leases"`)) }) {
			err = errors.New("a node holds a lease")
		}
		return err
	}
	requireWaits := func(parts ...string) {
		t.Helper()
		t.Log(s.waitWhy(readyTimeout, worker, append(parts, "`muster rollout resume --skip-gates`")...))
		s.eventually(shortTimeout, "no lease", hasNoLease)
		require.NotContains(t, kubectl("get", "nodes"), "SchedulingDisabled")
		require.NoFileExists(t, asked)
	}
	reboot := func() {
		t.Helper()
		s.eventually(readyTimeout, "the reboot", func() error { return os.Remove(asked) })
		require.NoError(t, s.Restart(t.Context(), worker))
		s.waitReady(readyTimeout)
		s.eventually(readyTimeout, "the end of the lease", hasNoLease)
	}

	s.stubReboot(worker)
	s.run(worker, "muster", "node", "reboot")
	requireWaits("ConfigMap * (volume)")
	kubectl("create", "configmap", "pvc-1", "--from-literal", "robustness=degraded")
	kubectl("label", "configmap", "pvc-1", "volume=true")
	requireWaits("ConfigMap default/pvc-1", "degraded")
	s.waitCondition(shortTimeout, master, condition.WaitingForGate, "ConfigMap default/pvc-1")
	require.Contains(t, s.run(worker, "muster", "node", "reboot"), "ConfigMap default/pvc-1")
	s.run(master, "muster", "rollout", "resume", "--skip-gates")
	reboot()

	s.stubReboot(worker)
	s.run(worker, "muster", "node", "reboot")
	requireWaits("ConfigMap default/pvc-1")
	kubectl("patch", "configmap", "pvc-1", "--patch", `{"data": {"robustness": "unknown"}}`)
	s.waitCondition(readyTimeout, worker, condition.RestartHookFailed)
	requireWaits("muster.restart")

	kubectl("patch", "configmap", "pvc-1", "--patch", `{"data": {"robustness": "faulted"}}`)
	s.run(worker, "touch", "/usr/local/backed-up")
	requireWaits("ConfigMap default/pvc-1", "faulted")
	delete(config.Extra, "upgrade.wait_for")
	out, err := s.applyConfig(master, config.yaml(t))
	require.NoError(t, err, out)
	t.Log(out)
	reboot()
}
