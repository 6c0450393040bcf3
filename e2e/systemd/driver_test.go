package systemd

import (
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
)

const (
	serverToken = "server-secret-4d1f"
	agentToken  = "agent-secret-9b7a"
)

func founderSpec() k3s.Spec {
	return k3s.Spec{
		Role: k3s.Server, ClusterInit: true, ServerToken: serverToken, AgentToken: agentToken, NodeName: "n1",
		NodeIP: netip.MustParseAddr("10.1.0.1"),
		Args:   []string{"--disable traefik", `--node-label "a=100% $HOME"`},
		Env:    map[string]string{"HTTP_PROXY": "http://proxy:3128", "ODD": "it's \"$HOME\" 100% \\ `id`"},
	}
}

func workerSpec() k3s.Spec {
	return k3s.Spec{
		Role: k3s.Agent, ServerURL: "https://10.1.0.1:6443", CAHash: strings.Repeat("ab", 32), AgentToken: agentToken,
		NodeName: "n1",
	}
}

// runDriver runs the driver in the container, like a newly started agent.
func (c *container) runDriver(verb string, spec *k3s.Spec) k3s.State {
	c.t.Helper()
	args := []string{"/shared/driver", verb}
	if spec != nil {
		text, err := json.Marshal(spec)
		require.NoError(c.t, err)
		args = append(args, string(text))
	}
	var result struct{ State k3s.State }
	out := c.run(args...)
	require.NoError(c.t, json.Unmarshal([]byte(out), &result), out)
	return result.State
}

func (c *container) starts() []startRecord {
	text, err := os.ReadFile(filepath.Join(c.shared, "starts"))
	if os.IsNotExist(err) {
		return nil
	}
	require.NoError(c.t, err)
	var all []startRecord
	for _, line := range strings.SplitAfter(string(text), "\n") {
		if strings.HasSuffix(line, "\n") { // skip a partially written line
			var s startRecord
			require.NoError(c.t, json.Unmarshal([]byte(line), &s))
			all = append(all, s)
		}
	}
	return all
}

func (c *container) waitStarts(n int) startRecord {
	c.t.Helper()
	c.eventually(waitTimeout, "start "+strconv.Itoa(n), func() bool { return len(c.starts()) >= n })
	return c.starts()[n-1]
}

func (c *container) isAlive(pid int) bool {
	_, err := c.try("test", "-e", "/proc/"+strconv.Itoa(pid))
	return err == nil
}

func (c *container) kill(pid int) {
	c.t.Helper()
	c.run("sh", "-c", "kill -KILL "+strconv.Itoa(pid)) // kill is a shell builtin
}

func TestSystemdDriver_ManagesK3sLifecycle(t *testing.T) {
	c := boot(t)
	spec := founderSpec()

	// Apply starts K3s without waiting for it to be ready.
	state := c.runDriver("apply", &spec)
	require.True(t, state.Running)
	require.Equal(t, "v1.36.3+k3s1", state.Version)
	first := c.waitStarts(1)
	require.Equal(t, "activating", c.unitProperty("k3s", "ActiveState"))
	require.Equal(t, "notify", c.unitProperty("k3s", "Type"))
	require.NoError(t, os.WriteFile(filepath.Join(c.shared, "serve"), nil, 0o600))
	c.waitState("k3s", "active")

	// Arguments arrive verbatim, and no secret is readable by other users.
	require.Equal(t, []string{"server", "--disable", "traefik", "--node-label", "a=100% $HOME"}, first.Args)
	require.Contains(t, first.Env, "ODD="+spec.Env["ODD"])
	require.Contains(t, first.Env, "HTTP_PROXY=http://proxy:3128")
	shown := c.run("systemctl", "show", "k3s") + c.run("systemctl", "cat", "k3s") +
		strings.Join(append(first.Args, first.Env...), " ")
	require.NotContains(t, shown, serverToken)
	require.NotContains(t, shown, agentToken)
	require.NotContains(t, c.run("systemctl", "show", "k3s"), "it's")
	require.Equal(t, "600",
		strings.TrimSpace(c.run("stat", "-c", "%a", "/etc/rancher/k3s/config.yaml.d/50-muster.yaml")))

	// An agent restart does not restart K3s. The driver detects the running K3s before the first Apply.
	require.True(t, c.runDriver("look", nil).Running)
	c.runDriver("apply", &spec)
	require.Equal(t, strconv.Itoa(first.PID), c.unitProperty("k3s", "MainPID"))
	require.Len(t, c.starts(), 1)

	// A changed configuration restarts K3s, but only once a restart is allowed. Pods keep running.
	changed := spec
	changed.Args = []string{"--disable servicelb"}
	require.NotEmpty(t, c.runDriver("apply", &changed).RestartReason)
	require.Len(t, c.starts(), 1)
	changed.AllowRestart = true
	c.runDriver("apply", &changed)
	renewed := c.waitStarts(2)
	require.Equal(t, []string{"server", "--disable", "servicelb"}, renewed.Args)
	c.waitState("k3s", "active")
	require.Equal(t, "no", c.unitProperty("k3s", "NeedDaemonReload"))
	require.True(t, c.isAlive(first.Shim))

	// After a crash, systemd restarts K3s with the latest configuration.
	c.kill(renewed.PID)
	second := c.waitStarts(3)
	require.Equal(t, []string{"server", "--disable", "servicelb"}, second.Args)
	c.waitState("k3s", "active")
	require.Equal(t, "process", c.unitProperty("k3s", "KillMode"))
	require.True(t, c.isAlive(first.Shim))

	// After Stop, K3s stays down and pods keep running.
	require.False(t, c.runDriver("stop", nil).Running)
	require.Equal(t, "inactive", c.unitProperty("k3s", "ActiveState"))
	require.False(t, c.isAlive(second.PID))
	require.True(t, c.isAlive(second.Shim))
	require.Len(t, c.starts(), 3)

	// A role change switches units. The two never run together, even during restart backoff.
	c.runDriver("apply", &changed)
	c.waitStarts(4)
	last := func() startRecord { all := c.starts(); return all[len(all)-1] }
	c.eventually(waitTimeout, "systemd to wait between attempts", func() bool {
		// Kill again, in case systemd restarted it between two polls.
		_, _ = c.try("sh", "-c", "kill -KILL "+strconv.Itoa(last().PID))
		return c.unitProperty("k3s", "SubState") == "auto-restart"
	})
	agent := workerSpec()
	c.runDriver("apply", &agent)
	c.eventually(waitTimeout, "the agent to start", func() bool {
		return slices.Equal(last().Args, []string{"agent"})
	})
	require.Equal(t, "inactive", c.unitProperty("k3s", "ActiveState"))
	c.waitState("k3s-agent", "active")

	// After Wipe, no process or configuration of the cluster remains.
	c.runDriver("wipe", nil)
	for _, s := range c.starts() {
		require.False(t, c.isAlive(s.PID))
		require.False(t, c.isAlive(s.Shim))
	}
	c.run("test", "!", "-e", "/etc/rancher/k3s/config.yaml.d/50-muster.yaml")
	require.Empty(t, strings.TrimSpace(c.run("systemctl", "list-units", "--failed", "--no-legend", "k3s*")))
}

func TestSystemdDriver_AddsDropInToExistingUnit(t *testing.T) {
	c := boot(t)
	require.NoError(t, os.WriteFile(filepath.Join(c.shared, "serve"), nil, 0o600))
	// Recreate the unit that K3s's installer or Kairos leaves behind, with another cluster's token.
	require.NoError(t, os.WriteFile(filepath.Join(c.shared, "k3s.service"), []byte(`[Unit]
Description=of the image
[Service]
Type=notify
EnvironmentFile=-/etc/default/k3s
KillMode=process
Restart=always
ExecStart=/usr/local/bin/k3s server --cluster-init
[Install]
WantedBy=multi-user.target
`), 0o644))
	c.run("cp", "/shared/k3s.service", "/etc/systemd/system/k3s.service")
	c.run("sh", "-c",
		"printf 'K3S_URL=https://elsewhere:6443\\nK3S_TOKEN=stranger\\nHTTPS_PROXY=http://proxy\\n' > /etc/default/k3s")
	c.run("systemctl", "daemon-reload")

	spec := founderSpec()
	c.runDriver("apply", &spec)
	first := c.waitStarts(1)
	c.waitState("k3s", "active")
	require.Equal(t, "/etc/systemd/system/k3s.service", c.unitProperty("k3s", "FragmentPath"))
	require.Equal(t, "/run/systemd/system/k3s.service.d/50-muster.conf", c.unitProperty("k3s", "DropInPaths"))
	require.Equal(t, "of the image", c.unitProperty("k3s", "Description"))
	require.Equal(t, []string{"server", "--disable", "traefik", "--node-label", "a=100% $HOME"}, first.Args)
	env := strings.Join(first.Env, "\n")
	require.Contains(t, env, "HTTPS_PROXY=http://proxy")
	require.NotContains(t, env, "K3S_URL=")
	require.NotContains(t, env, "K3S_TOKEN=")
	require.False(t, c.runDriver("stop", nil).Running)
}
