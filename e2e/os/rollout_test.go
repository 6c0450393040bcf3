package os_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// One command upgrades three machines in sequence. The next image's kernel panics, so GRUB rolls back and the site
// quarantines it.
func TestRollout_UpgradesThreeVMsAndHaltsOnPanic(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 3)
	n := newNetwork(t)
	disk := bareSystem.disk(t, testName(t), siteConfig(t, 3, false))
	var machines []*machine
	for i := range 3 {
		machines = append(machines, startMachine(t, vm.Options{
			Name: fmt.Sprintf("%s-%d", testName(t), i+1), Disk: newOverlay(t, disk), Network: n,
		}))
	}
	for _, m := range machines {
		m.waitReady()
		m.waitGood()
	}
	master := machines[slices.IndexFunc(machines, func(m *machine) bool { return m.status().Role != "worker" })]

	require.Equal(t, "done", master.rollOut(bareSystem.push(t, "v2")))
	for _, m := range machines {
		require.Equal(t, "v2", m.version())
		require.Equal(t, "v1", m.state().Slots["passive"].Version)
	}
	bad := bareSystem.push(t, "v3-panic", "panic")
	canary := requireRolloutHalts(t, master, machines, bad, condition.BootAttemptsExhausted)
	require.Contains(t, canary.Console().String(), "Kernel panic")
	canary.waitReady()
}

// rollOut starts a rollout on a master and returns its final state: done or halted.
func (m *machine) rollOut(p pushedImage) (state string) {
	m.t.Helper()
	start := time.Now()
	m.runLong("muster rollout start " + p.ref())
	var progress struct{ State string }
	m.eventually(2*fallbackTimeout, "an end of the rollout", func() bool { // the master reboots too
		return m.tryJSON("rollout status", &progress) && (progress.State == "done" || progress.State == "halted")
	})
	m.t.Logf("%s after %s: %s", p.repository, time.Since(start).Round(time.Second), m.sh("muster rollout status"))
	return progress.State
}

// requireRolloutHalts rolls out a bad image. Exactly one machine must try it and roll back, and all must report the
// reason. It returns that machine.
func requireRolloutHalts(
	t *testing.T, master *machine, machines []*machine, bad pushedImage, reasons ...condition.Code,
) (canary *machine) {
	t.Helper()
	old, boots := map[*machine]string{}, map[*machine]int{}
	for _, m := range machines {
		old[m], boots[m] = m.version(), m.Boots()
	}
	require.Equal(t, "halted", master.rollOut(bad))
	tried := slices.DeleteFunc(slices.Clone(machines), func(m *machine) bool { return m.Boots() == boots[m] })
	require.Len(t, tried, 1, "one machine tries it, and no other restarts")
	canary = tried[0]
	rolledBack := condition.NodeRolledBack.New(
		"node", canary.sh("hostname"), "image", bad.version, "previous", old[canary]).String()
	status := master.sh("muster rollout status")
	require.Contains(t, status, "halted: "+rolledBack)
	for _, m := range machines {
		require.Equal(t, old[m], m.version())
		why := m.sh(whyCommand)
		require.Contains(t, why, condition.TargetQuarantined.New("image", bad.version).String())
		require.Contains(t, why, rolledBack)
	}
	requireQuarantined(t, canary, old[canary], bad, reasons...)
	require.Contains(t, status, canary.state().FallbackReason.Report(nil).Message)
	return canary
}
