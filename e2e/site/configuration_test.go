package site

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// applyConfig runs `muster config apply` on a node and returns its output.
func (s *testSite) applyConfig(node string, text []byte, flags ...string) (output string, err error) {
	s.t.Helper()
	var out strings.Builder
	err = s.Run(s.t.Context(), node, lab.Command{
		Args:  append([]string{"muster", "config", "apply", "--yes", "-"}, flags...),
		Stdin: strings.NewReader(string(text)), Stdout: &out, Stderr: &out,
	})
	return out.String(), err
}

func (s *testSite) configStatus(via string) api.Configuration {
	s.t.Helper()
	status, err := lab.Call(s.t.Context(), s.Lab, via, api.GetConfig, nil)
	require.NoError(s.t, err)
	return status
}

// configSteps returns each node's step in the configuration rollout, by name.
func (s *testSite) configSteps(via string) map[string]api.ConfigurationStep {
	s.t.Helper()
	all, rows := map[string]api.ConfigurationStep{}, s.rows()
	for _, m := range s.configStatus(via).Machines {
		for name, row := range rows {
			if row.ID == m.ID {
				all[name] = m.Step
			}
		}
	}
	return all
}

// configValues returns the value of a configuration key on each node.
func (s *testSite) configValues(key string, nodes ...string) (all []string) {
	s.t.Helper()
	for _, name := range nodes {
		out := s.run(name, "/bin/sh", "-c", "muster config show | sed -n 's/^ *"+key+": *\\([^ ]*\\).*/\\1/p'")
		all = append(all, strings.TrimSpace(out))
	}
	return all
}

func repeat(value string, n int) []string { return slices.Repeat([]string{value}, n) }

// configFactory returns a function that renders base with a log level and an optional failing stage.
func configFactory(t *testing.T, base cloudConfig) func(level string, failingStages ...string) []byte {
	return func(level string, failingStages ...string) []byte {
		base.Extra = map[string]any{}
		for _, stage := range failingStages {
			base.Extra["stages"] = map[string]any{stage: []any{map[string]any{"commands": []string{"ls /run/till"}}}}
		}
		return []byte(strings.Replace(string(base.yaml(t)), "p2p:\n", "p2p:\n    loglevel: "+level+"\n", 1))
	}
}

func TestConfigApply_BadConfigStopsAtOneMachine(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.NoK3s = 2, true
	s := startSite(t, 2, config, withoutK3sBinary, withImage(buildImage(t, "v1", nil)))
	s.waitReady(formTimeout)
	master, worker, render := s.masters()[0], s.byRole()["worker"][0], configFactory(t, config)
	for _, stage := range []string{"reconcile", "muster.check"} {
		out, err := s.applyConfig(master, render("debug", stage))
		require.Error(t, err, out)
		require.Contains(t, out, stage)
		require.NotContains(t, out, config.Token)
		s.waitReady(formTimeout) // a reboot reverts the stage's effects
		require.NotContains(t, out, "No such file")
		require.Regexp(t, stage+`.*\n  ls: .*No such file`, s.run(worker, "muster", "logs", "steps"))
		require.Equal(t, repeat("info", 2), s.configValues("loglevel", master, worker), "one was never asked, the other one went back")
	}
	status := s.configStatus(master)
	require.Equal(t, api.ConfigurationHalted, status.State)
	steps := s.configSteps(master)
	require.Equal(t, []api.ConfigurationStep{api.ConfigurationRejected, api.ConfigurationWaiting}, []api.ConfigurationStep{steps[worker], steps[master]})

	out, err := s.applyConfig(master, render("debug"))
	require.NoError(t, err, out)
	require.Equal(t, repeat("debug", 2), s.configValues("loglevel", master, worker), out)
	require.Contains(t, out, "+    loglevel: debug", "it is compared with what the machines have")
	require.NotContains(t, out, "muster.check", "and not with what one of them refused")
	failedOnPeer := condition.ConfigFailedOnPeer.New("node", s.rows()[worker].Hostname).Report(nil)
	require.NotContains(t, out, failedOnPeer.Message, "nobody has tried this one")
}

// meta-balena#2530
func TestConfigApply_ChangesUsersWithoutReboot(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.NoK3s = 2, true
	withKeys := func(keys ...string) []byte {
		config.Extra = map[string]any{"users": []any{map[string]any{"name": "shop-ops", "ssh_authorized_keys": keys}}}
		return config.yaml(t)
	}
	withoutUsers := config.yaml(t)
	s := startSite(t, 2, config, withoutK3sBinary, withImage(buildImage(t, "v1", nil)))
	s.waitReady(formTimeout)
	master := s.masters()[0]
	apply := func(text []byte) {
		out, err := s.applyConfig(master, text)
		require.NoError(t, err, out)
	}
	// A reboot empties /run, and so makes the command fail.
	requireKeys := func(want string) {
		for _, node := range s.names() {
			keys := s.run(node, "sh", "-e", "-c", "test -e /run/up; ! id shop-ops >/dev/null 2>&1 || "+
				"{ echo user; cat /run/muster-keys/shop-ops; }")
			require.Equal(t, want, strings.Join(strings.Fields(keys), " "), node)
		}
	}
	for _, node := range s.names() {
		s.run(node, "touch", "/run/up")
	}

	apply(withKeys("ssh-ed25519 AAAA", "ssh-ed25519 BBBB"))
	requireKeys("user ssh-ed25519 AAAA ssh-ed25519 BBBB")
	apply(withKeys("ssh-ed25519 AAAA"))
	requireKeys("user ssh-ed25519 AAAA")
	apply(withoutUsers)
	requireKeys("")
	s.run(master, "muster", "config", "undo", "--yes")
	requireKeys("user ssh-ed25519 AAAA")
}

// An edit on a node lasts until the next revision, and its loss is reported. An offline node catches up, and a node that
// joins with an outdated file converges automatically.
func TestLongConfigApply_AllMachinesConverge(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.NoK3s = 3, true
	s := startSite(t, 3, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	master, render := s.masters()[0], configFactory(t, config)
	edited, offline := s.byRole()["worker"][0], s.byRole()["worker"][1]
	out, err := s.applyConfig(master, render("debug"))
	require.NoError(t, err, out)
	require.Equal(t, repeat("debug", 3), s.configValues("loglevel", master, edited, offline), out)

	require.NoError(t, s.Configure(t.Context(), edited, render("error")))
	s.restartAgent(edited)
	s.waitCondition(formTimeout, edited, condition.ConfigEdited)
	require.NoError(t, s.Kill(t.Context(), offline))
	out, err = s.applyConfig(master, render("warn"))
	require.NoError(t, err, out)
	require.Equal(t, repeat("warn", 2), s.configValues("loglevel", master, edited), out)
	s.waitCondition(formTimeout, edited, condition.ConfigKeysDropped)
	require.NoError(t, s.Start(t.Context(), offline))
	added, err := s.Add(t.Context(), 1) // with the original configuration
	require.NoError(t, err)
	s.waitConfigApplied(master, offline, added[0])
	require.Equal(t, repeat("warn", 2), s.configValues("loglevel", offline, added[0]))
	s.run(master, "muster", "config", "undo", "--yes")
	require.Equal(t, repeat("debug", 4), s.configValues("loglevel", s.names()...))
}

// A worker never sees the masters' K3s secrets, and starts its server with them once it is promoted.
func TestLongMasterSettings_ReachWorkerOnlyAfterPromotion(t *testing.T) {
	t.Parallel()
	const secret = "S3-SECRET-FOR-MASTERS"
	s := startFormed(t, threeMastersAndWorker)
	config, masters, worker := s.config, s.masters(), s.byRole()["worker"][0]

	config.K3s = map[string]any{"args": []string{"--etcd-s3-secret-key=" + secret, "--tls-san=green.edge.test"}}
	out, err := s.applyConfig(masters[0], config.yaml(t))
	require.NoError(t, err, out)
	require.Contains(t, s.run(masters[0], "muster", "config", "show", "--raw"), secret)
	require.NotContains(t, s.run(worker, "muster", "config", "show", "--raw"), secret)
	require.Empty(t, s.run(worker, "/bin/sh", "-c", "grep -rls "+secret+" /oem /etc/muster /usr/local/.muster || true"))

	s.run(masters[0], "muster", "node", "replace", s.assignments()[masters[1]].Hostname, "--yes")
	s.waitK3sArg("green", worker)
}

// runWithStdin runs a command with text as its standard input.
func (s *testSite) runWithStdin(node, text string, command ...string) {
	s.t.Helper()
	var out strings.Builder
	err := s.Run(s.t.Context(), node, lab.Command{Args: command, Stdin: strings.NewReader(text), Stdout: &out, Stderr: &out})
	require.NoError(s.t, err, out.String())
}

// The masters get plausible but invalid K3s arguments while a client writes to Kubernetes continuously.
func TestLongConfigApply_BadK3sArgsStopAtOneNode(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMastersAndWorker)
	config, masters, worker := s.config, s.masters(), s.byRole()["worker"][0]
	watch := s.watchMasters(masters)
	with := func(block string, args ...string) []byte {
		c := config
		c.Extra = map[string]any{}
		if block == "k3s" {
			c.K3s = map[string]any{"args": args}
		} else {
			c.Extra[block] = map[string]any{"args": args}
		}
		return c.yaml(t)
	}
	for _, tc := range []struct {
		block, arg string
		candidates []string
	}{
		{"k3s-agent", "--kubelet-arg=max-pods=many", []string{worker}},
		{"k3s", "--kubelet-arg=max-pods=many", masters},
		{"k3s", "--kube-apiserver-arg=enable-admission-plugins=PodSecurityPolicy", masters},
	} {
		start := time.Now()
		out, err := s.applyConfig(masters[0], with(tc.block, tc.arg))
		require.Error(t, err, out)
		var refused []string
		for name, step := range s.configSteps(masters[0]) {
			if step == api.ConfigurationRejected {
				refused = append(refused, name)
			}
		}
		require.Len(t, refused, 1, out)
		require.Contains(t, tc.candidates, refused[0])
		s.waitReady(readyTimeout)
		t.Logf("%s was gone after %s:\n%s", tc.arg, time.Since(start).Round(time.Second), out)
	}
	pids := map[string]int{}
	for _, name := range s.names() {
		pids[name] = s.k3sPID(name)
	}
	good := config
	good.Extra = map[string]any{"notify": map[string]any{"heartbeat": "http://192.0.2.1/other"}}
	out, err := s.applyConfig(masters[0], good.yaml(t))
	require.NoError(t, err, out)
	for name, pid := range pids {
		require.Equal(t, pid, s.k3sPID(name), "an alert's address restarts no K3s")
	}
	out, err = s.applyConfig(masters[0], with("k3s", "--tls-san=green.edge.test"))
	require.NoError(t, err, out)
	s.waitK3sArg("green", masters...)
	watch.stop()
	t.Logf("%s at most between two writes", watch.longestGap().Round(10*time.Millisecond))
	require.Empty(t, watch.concurrentOutages)
}

func (s *testSite) waitConfigApplied(via string, nodes ...string) {
	s.t.Helper()
	s.eventually(2*shortTimeout, "the site's configuration on "+strings.Join(nodes, ", "), func() error {
		steps := s.configSteps(via)
		for _, name := range nodes {
			if steps[name] != api.ConfigurationApplied {
				return fmt.Errorf("%v", steps)
			}
		}
		return nil
	})
}
