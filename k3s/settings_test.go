package k3s

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s/upstream"
)

// restartedDriver simulates a restart of the agent.
func (m *machine) restartedDriver(d *Driver) *Driver {
	m.t.Helper()
	require.NoError(m.t, d.Close())
	return m.driver()
}

func TestDriver_AppliesChangedArgsOnlyAfterAgentRestart(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	plain := worker()
	changed := with(worker(), func(s *Spec) { s.Args = append(s.Args, "--v=2") })
	require.NoError(t, d.Apply(t.Context(), plain))
	first := m.waitStarts(1)

	d = m.restartedDriver(d)
	require.NoError(t, d.Apply(t.Context(), plain))
	require.Len(t, m.starts(), 1, "nothing has changed")
	require.True(t, alive(first.PID))

	// A new server to join does not cause a restart either.
	moved := with(plain, func(s *Spec) { s.ServerURL = "https://10.1.0.9:6443" })
	d = m.restartedDriver(d)
	require.NoError(t, d.Apply(t.Context(), moved))
	require.NoError(t, d.Apply(t.Context(), changed))
	require.Len(t, m.starts(), 1, "a change in the life of an agent waits")

	d = m.restartedDriver(d)
	require.NoError(t, d.Apply(t.Context(), changed))
	second := m.waitStarts(2)
	require.False(t, alive(first.PID))
	require.Contains(t, second.Args, "--v=2")

	d = m.restartedDriver(d)
	require.NoError(t, d.Apply(t.Context(), changed))
	require.Len(t, m.starts(), 2)
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_RestartsServerOnlyForSupportedUpgrade(t *testing.T) {
	m := newMachine(t)
	replaced := time.Now()
	version := func(text string) {
		require.NoError(t, os.WriteFile(filepath.Join(m.bin, "version"), []byte(text), 0o600))
		replaced = replaced.Add(time.Second)
		require.NoError(t, os.Chtimes(filepath.Join(m.bin, "k3s"), replaced, replaced))
	}
	version("v1.35.2+k3s1")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	first := m.waitStarts(1)
	for _, other := range []string{"v1.35.1+k3s1", "v1.37.1+k3s1"} { // a downgrade, and a skipped minor version
		version(other)
		require.NoError(t, d.Apply(t.Context(), joiningServer()))
		require.Empty(t, d.State().RestartReason, other)
	}
	version("v1.36.3+k3s1")
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	conditiontest.Match(t, condition.TypeRestartPending.Pending("Switching", "version", "v1.36.3+k3s1"), d.State().RestartReason)
	require.True(t, alive(first.PID), "a server waits for the restart lease")
	d = m.restartedDriver(d)
	require.NoError(t, d.Apply(t.Context(), with(joiningServer(), func(s *Spec) { s.AllowRestart = true })))
	m.waitStarts(2)
	require.False(t, alive(first.PID))
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	require.Empty(t, d.State().RestartReason)
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_KeepsK3sWithUnknownSettingsRunning(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	m.waitStarts(1)
	require.NoError(t, os.Remove(m.path("/run/muster/"+settingsFile)), "a full disk may have kept it from being written")
	d = m.restartedDriver(d)
	changed := with(worker(), func(s *Spec) { s.Env = map[string]string{"A": "secret"} })
	require.NoError(t, d.Apply(t.Context(), changed))
	require.Len(t, m.starts(), 1)
	saved, err := os.ReadFile(m.path("/run/muster/" + settingsFile))
	require.NoError(t, err)
	require.NotContains(t, string(saved), "secret")
	require.NoError(t, d.Stop(context.Background()))
}

func TestSettings_LoadIgnoresUnknownFields(t *testing.T) {
	last := lastStart{path: filepath.Join(t.TempDir(), settingsFile)}
	require.NoError(t, os.WriteFile(last.path, []byte(`{"settings_hash":"a","agent_token_hash":"b","token_epoch":3,`+
		`"address":"c","k3s_version":"d","sans":"e","mirror":"f","later":true}`), 0o600))
	loaded, err := last.load()
	require.NoError(t, err)
	require.Equal(t, startConfig{"a", "b", 3, "c", "d", "e", "f"}, loaded)
}

func TestDriver_RestartsServingServerOnlyWhenAllowed(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	old := with(joiningServer(), func(s *Spec) { s.TokenEpoch = 1 })
	fresh := with(old, func(s *Spec) { s.AgentToken, s.TokenEpoch, s.AgentTokenReplaced = "another", 2, true })
	require.NoError(t, d.Apply(t.Context(), old))
	first := m.waitStarts(1)
	d = m.restartedDriver(d) // it does not know yet whether K3s serves
	require.NoError(t, d.Apply(t.Context(), old))
	require.Empty(t, d.State().RestartReason)
	m.write(upstream.Passwd, "from before")

	changed := d.Changed()
	require.NoError(t, d.Apply(t.Context(), fresh))
	<-changed
	conditiontest.Match(t, condition.TypeRestartPending.Pending("agent token"), d.State().RestartReason)
	require.EqualValues(t, 1, d.State().TokenEpoch)
	require.Len(t, m.starts(), 1)
	require.FileExists(t, m.path(upstream.Passwd))
	d = m.restartedDriver(d)
	require.NoError(t, d.Apply(t.Context(), fresh))
	conditiontest.Match(t, condition.TypeRestartPending.Pending("agent token"), d.State().RestartReason, "the next agent knows it too")
	require.EqualValues(t, 1, d.State().TokenEpoch)
	require.True(t, alive(first.PID))

	mayRestart := with(fresh, func(s *Spec) { s.AllowRestart = true })
	require.NoError(t, d.Apply(t.Context(), mayRestart))
	require.Empty(t, d.State().RestartReason)
	require.EqualValues(t, 2, d.State().TokenEpoch)
	require.False(t, d.State().Serving, "what was seen of the one before says nothing")
	m.waitStarts(2)
	require.NoFileExists(t, m.path(upstream.Passwd))
	require.False(t, alive(first.PID))
	require.NoError(t, d.Apply(t.Context(), mayRestart))
	require.NoError(t, d.Apply(t.Context(), fresh))
	require.NoError(t, d.Apply(t.Context(), with(fresh, func(s *Spec) { s.TokenEpoch = 3 })))
	require.EqualValues(t, 3, d.State().TokenEpoch, "the same token is that of the next epoch too")
	require.Len(t, m.starts(), 2, "once")
	saved, err := os.ReadFile(m.path("/run/muster/" + settingsFile))
	require.NoError(t, err)
	require.NotContains(t, string(saved), "another")
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_DefersSettingsChangeUntilRestartIsAllowed(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(1)
	changed := with(joiningServer(), func(s *Spec) { s.Args = append(s.Args, "--v=2") })
	for range 2 { // restarting the agent while it waits changes nothing
		d = m.restartedDriver(d)
		require.NoError(t, d.Apply(t.Context(), changed))
		require.Equal(t, condition.K3sConfigChanged.New(), d.State().RestartReason)
	}
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	require.Empty(t, d.State().RestartReason, "it is what it was")
	require.NoError(t, d.Apply(t.Context(), changed))
	require.Len(t, m.starts(), 1)

	require.NoError(t, d.Apply(t.Context(), with(changed, func(s *Spec) { s.AllowRestart = true })))
	require.Contains(t, m.waitStarts(2).Args, "--v=2")
	require.Empty(t, d.State().RestartReason)
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	require.Empty(t, d.State().RestartReason, "a change in the life of an agent waits")
	require.NoError(t, d.Stop(t.Context()))
}

// Without the mesh, a node uses the address that its router assigns.
func TestDriver_RestartsK3sAfterAddressChange(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	m.waitStarts(1)
	moved := with(worker(), func(s *Spec) { s.NodeIP = s.NodeIP.Next() })
	require.NoError(t, d.Apply(t.Context(), moved))
	require.NoError(t, d.Apply(t.Context(), worker()))
	require.NoError(t, d.Apply(t.Context(), moved))
	require.Len(t, m.starts(), 1, "it may come back")
	d.started.addressChangedAt = d.started.addressChangedAt.Add(-addressChangeDelay)
	require.NoError(t, d.Apply(t.Context(), moved))
	m.waitStarts(2)
	require.NoError(t, d.Apply(t.Context(), moved))
	require.Len(t, m.starts(), 2)
	require.NoError(t, d.Stop(t.Context()))
}

// Misconfigured masters have no quorum to grant a restart lease.
func TestDriver_RestartsUnresponsiveServerWithoutLease(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(1)
	d = m.restartedDriver(d)
	corrected := with(joiningServer(), func(s *Spec) { s.Args = append(s.Args, "--v=2") })
	require.NoError(t, d.Apply(t.Context(), corrected))
	require.Len(t, m.starts(), 1)
	d.mu.Lock()
	d.lastServed = d.lastServed.Add(-unresponsiveTimeout)
	d.mu.Unlock()
	require.NoError(t, d.Apply(t.Context(), corrected))
	require.Contains(t, m.waitStarts(2).Args, "--v=2")
	require.NoError(t, d.Stop(t.Context()))
}

// The first Apply can be delayed on all masters at once, by a download or by a file that the user must correct.
func TestDriver_DefersRestartOfUnpolledServer(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(1)
	d = m.restartedDriver(d)
	d.mu.Lock()
	d.lastServed = time.Now().Add(-2 * unresponsiveTimeout) // the agent started that long ago
	d.mu.Unlock()
	changed := with(joiningServer(), func(s *Spec) { s.Args = append(s.Args, "--v=2") })
	require.NoError(t, d.Apply(t.Context(), changed))
	require.Equal(t, condition.K3sConfigChanged.New(), d.State().RestartReason)
	require.Len(t, m.starts(), 1)
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_KeepsAgentRunningAfterTokenChange(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	m.waitStarts(1)
	require.NoError(t, d.Apply(t.Context(), with(worker(), func(s *Spec) { s.AgentToken = "another" })))
	require.Empty(t, d.State().RestartReason)
	require.Len(t, m.starts(), 1)
	require.NoError(t, d.Stop(t.Context()))
}

// A new kubevip.eip changes the spec while the agent runs.
func TestDriver_RestartsServerForNewVIP(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(1)
	changed := with(joiningServer(), func(s *Spec) { s.TLSSANs = []string{"192.168.1.100"} })
	require.NoError(t, d.Apply(t.Context(), changed))
	require.Equal(t, condition.K3sConfigChanged.New(), d.State().RestartReason)
	require.NoError(t, d.Apply(t.Context(), with(changed, func(s *Spec) { s.AllowRestart = true })))
	m.waitStarts(2)

	d = m.restartedDriver(d)
	for _, spec := range []Spec{changed, joiningServer()} { // K3s would keep a removed name anyway
		require.NoError(t, d.Apply(t.Context(), spec))
		require.Empty(t, d.State().RestartReason)
	}
	require.NoError(t, d.Stop(t.Context()))
}

func TestStartConfig_IgnoresLabelsAndTaints(t *testing.T) {
	before, err := worker().startConfig("v1")
	require.NoError(t, err)
	after, err := with(worker(), func(s *Spec) {
		s.Args = append(s.Args, "--node-label=a=b", "--node-taint a=b:NoSchedule")
	}).startConfig("v1")
	require.NoError(t, err)
	require.Equal(t, before, after)
}
