package scenario

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/deploy/lab"
)

// configureSite gives the site another configuration, as a person on a master does, and returns what the command said.
func (s *testSite) configureSite(on string, text []byte, flags ...string) (said string, err error) {
	s.t.Helper()
	var out strings.Builder
	err = s.Run(s.t.Context(), on, lab.Command{
		Args:  append([]string{"muster", "config", "apply", "--yes", "-"}, flags...),
		Stdin: strings.NewReader(string(text)), Stdout: &out, Stderr: &out,
	})
	return out.String(), err
}

func (s *testSite) configuration(through string) (now api.Configuration) {
	s.t.Helper()
	require.NoError(s.t, json.Unmarshal([]byte(s.run(through, "muster", "config", "status", "-o", "json")), &now))
	return now
}

// steps are where the machines are on their way, by their nodes.
func (s *testSite) steps(through string) map[string]api.ConfigurationStep {
	s.t.Helper()
	all, rows := map[string]api.ConfigurationStep{}, s.rows()
	for _, m := range s.configuration(through).Machines {
		for name, row := range rows {
			if row.ID == m.ID {
				all[name] = m.Step
			}
		}
	}
	return all
}

// settings are what these nodes read of a key.
func (s *testSite) settings(key string, nodes ...string) (all []string) {
	s.t.Helper()
	for _, name := range nodes {
		out := s.run(name, "/bin/sh", "-c", "muster config show | sed -n 's/^ *"+key+": *\\([^ ]*\\).*/\\1/p'")
		all = append(all, strings.TrimSpace(out))
	}
	return all
}

func same(value string, n int) []string { return slices.Repeat([]string{value}, n) }

// configurations are those of a mesh without Kubernetes, by the log level that each asks for. Where more than that is given, it
// is a stage that fails.
func configurations(t *testing.T, of cloudConfig) func(level string, fails ...string) []byte {
	return func(level string, fails ...string) []byte {
		of.Beside = map[string]any{}
		for _, stage := range fails {
			of.Beside["stages"] = map[string]any{stage: []any{map[string]any{"commands": []string{"test -e /run/till"}}}}
		}
		return []byte(strings.Replace(string(of.yaml(t)), "p2p:\n", "p2p:\n    loglevel: "+level+"\n", 1))
	}
}

func TestABadConfigurationReachesOneMachineAndItsCorrectionAll(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.NoK3s = 2, true
	s := site(t, 2, config, withoutK3sBinary, withImage(image(t, "v1", nil)))
	s.waitReady(formTime)
	master, worker, given := s.masters()[0], s.byRole()["worker"][0], configurations(t, config)
	for _, stage := range []string{"reconcile", "muster.check"} {
		said, err := s.configureSite(master, given("debug", stage))
		require.Error(t, err, said)
		require.Contains(t, said, stage)
		require.NotContains(t, said, config.Token)
		s.waitReady(formTime) // what a stage did goes back with a restart
		require.Equal(t, same("info", 2), s.settings("loglevel", master, worker), "one was never asked, the other one went back")
	}
	now := s.configuration(master)
	require.Equal(t, api.ConfigurationHalted, now.State)
	steps := s.steps(master)
	require.Equal(t, []api.ConfigurationStep{api.ConfigurationRefused, api.ConfigurationWaits}, []api.ConfigurationStep{steps[worker], steps[master]})

	said, err := s.configureSite(master, given("debug"))
	require.NoError(t, err, said)
	require.Equal(t, same("debug", 2), s.settings("loglevel", master, worker), said)
	require.Contains(t, said, "+    loglevel: debug", "it is compared with what the machines have")
	require.NotContains(t, said, "muster.check", "and not with what one of them refused")
	require.NotContains(t, said, "did not stay with it", "nobody has tried this one")
}

// What somebody writes on a machine stays there, and holds nobody up. One that is off catches up, and a newcomer with the
// file of last year comes to the present one by itself.
func TestLongEveryMachineComesToTheConfigurationOfItsSite(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.NoK3s = 3, true
	s := site(t, 3, config, withoutK3sBinary)
	s.waitReady(formTime)
	master, given := s.masters()[0], configurations(t, config)
	byHand, off := s.byRole()["worker"][0], s.byRole()["worker"][1]
	said, err := s.configureSite(master, given("debug"))
	require.NoError(t, err, said)
	require.Equal(t, same("debug", 3), s.settings("loglevel", master, byHand, off), said)

	require.NoError(t, s.Configure(t.Context(), byHand, given("error")))
	s.restartAgent(byHand)
	require.NoError(t, s.Kill(t.Context(), off))
	said, err = s.configureSite(master, given("warn"))
	require.NoError(t, err, said)
	require.Equal(t, []string{"warn", "error"}, s.settings("loglevel", master, byHand), said)
	require.NoError(t, s.Start(t.Context(), off))
	added, err := s.Add(t.Context(), 1) // with the file that the first machines came with
	require.NoError(t, err)
	s.waitTaken(master, off, added[0])
	require.Equal(t, same("warn", 2), s.settings("loglevel", off, added[0]))
	require.Equal(t, api.ConfigurationOwn, s.steps(master)[byHand])
	s.run(byHand, "muster", "config", "resume")
	s.waitTaken(master, byHand)
	require.Equal(t, []string{"warn"}, s.settings("loglevel", byHand))
	s.run(master, "muster", "config", "undo", "--yes")
	require.Equal(t, same("debug", 4), s.settings("loglevel", s.names()...))

	// A person on a laptop gives one machine its role, and it goes on with its site.
	id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run(master, "muster", "login"))
	s.feed(master, s.run(master, "muster", "operator", "add", id, "--name", "anna", "--role", "admin"),
		"muster", "login", "-", "--name", "berlin")
	one := []string{"muster", "--site", "berlin", "--node", s.standings()[off].Hostname, "config"}
	text := s.run(master, append(one, "show")...)
	require.NotContains(t, text, config.Token)
	s.feed(master, strings.Replace(text, "p2p:\n", "p2p:\n    role: worker\n", 1), append(one, "apply", "--yes", "-")...)
	require.Equal(t, same("worker", 1), s.settings("role", off))
	require.Equal(t, api.ConfigurationOwn, s.steps(master)[off])
	s.run(master, append(one, "resume")...)
	s.waitTaken(master, off)
	require.Equal(t, same("worker", 1), s.settings("role", off))
}

// A worker never sees the masters' K3s secrets, and starts its server with them once it is promoted.
func TestLongMasterSettings_ReachWorkerOnlyAfterPromotion(t *testing.T) {
	t.Parallel()
	const secret = "S3-SECRET-FOR-MASTERS"
	config := newConfig(t)
	config.Masters, config.MinimumNodes = 2, 4
	s := site(t, 4, config)
	s.waitReady(readyTime)
	s.waitKubeReady(readyTime)
	masters, worker := s.masters(), s.byRole()["worker"][0]
	s.formed(readyTime, masters[0])

	config.K3s = map[string]any{"args": []string{"--etcd-s3-secret-key=" + secret, "--node-label=edge.test/color=green"}}
	said, err := s.configureSite(masters[0], config.yaml(t))
	require.NoError(t, err, said)
	require.Contains(t, s.run(masters[0], "muster", "config", "show", "--given"), secret)
	require.NotContains(t, s.run(worker, "muster", "config", "show", "--given"), secret)
	require.Empty(t, s.run(worker, "/bin/sh", "-c", "grep -rls "+secret+" /oem /etc/muster /usr/local/.muster || true"))

	s.run(masters[0], "muster", "node", "replace", s.standings()[masters[1]].Hostname, "--yes")
	s.have("green", worker)
}

// feed runs a command that reads a text.
func (s *testSite) feed(on, text string, command ...string) {
	s.t.Helper()
	var out strings.Builder
	err := s.Run(s.t.Context(), on, lab.Command{Args: command, Stdin: strings.NewReader(text), Stdout: &out, Stderr: &out})
	require.NoError(s.t, err, out.String())
}

// Somebody writes to Kubernetes all the time, while its masters get arguments that look right and are not.
func TestLongArgumentsOfK3sThatAreWrongReachOneMaster(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.MinimumNodes = 2, 4
	s := site(t, 4, config)
	s.waitReady(readyTime)
	s.waitKubeReady(readyTime)
	masters, worker := s.masters(), s.byRole()["worker"][0]
	s.formed(readyTime, masters[0])
	_, err := s.kubectl("create", "configmap", "written")
	require.NoError(t, err)
	watch := s.watchMasters(masters)
	with := func(block string, args ...string) []byte {
		c := config
		c.Beside = map[string]any{}
		if block == "k3s" {
			c.K3s = map[string]any{"args": args}
		} else {
			c.Beside[block] = map[string]any{"args": args}
		}
		return c.yaml(t)
	}
	for _, wrong := range []struct {
		block, arg string
		tries      []string
	}{
		{"k3s-agent", "--kubelet-arg=max-pods=many", []string{worker}},
		{"k3s", "--kubelet-arg=max-pods=many", masters},
		{"k3s", "--kube-apiserver-arg=enable-admission-plugins=PodSecurityPolicy", masters},
	} {
		begun := time.Now()
		said, err := s.configureSite(masters[0], with(wrong.block, wrong.arg))
		require.Error(t, err, said)
		var refused []string
		for name, step := range s.steps(masters[0]) {
			if step == api.ConfigurationRefused {
				refused = append(refused, name)
			}
		}
		require.Len(t, refused, 1, said)
		require.Contains(t, wrong.tries, refused[0])
		s.waitReady(readyTime)
		t.Logf("%s was gone after %s:\n%s", wrong.arg, time.Since(begun).Round(time.Second), said)
	}
	pids := map[string]int{}
	for _, name := range s.names() {
		pids[name] = s.k3sPID(name)
	}
	good := config
	good.Beside = map[string]any{"notify": map[string]any{"heartbeat": "http://192.0.2.1/other"}}
	said, err := s.configureSite(masters[0], good.yaml(t))
	require.NoError(t, err, said)
	for name, pid := range pids {
		require.Equal(t, pid, s.k3sPID(name), "an alert's address restarts no K3s")
	}
	said, err = s.configureSite(masters[0], with("k3s", "--node-label=edge.test/color=green"))
	require.NoError(t, err, said)
	s.have("green", masters...)
	watch.end()
	t.Logf("%s at most between two writes", watch.longestGap().Round(10*time.Millisecond))
	require.Empty(t, watch.together)
}

func (s *testSite) waitTaken(through string, nodes ...string) {
	s.t.Helper()
	s.eventually(2*soonTime, "the site's configuration on "+strings.Join(nodes, ", "), func() error {
		steps := s.steps(through)
		for _, name := range nodes {
			if steps[name] != api.ConfigurationTaken {
				return fmt.Errorf("%v", steps)
			}
		}
		return nil
	})
}
