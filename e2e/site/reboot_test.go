package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// A node is drained before a coordinated reboot and uncordoned afterwards.
func TestLongReboot_DrainsAndUncordonsNode(t *testing.T) {
	t.Parallel()
	s := startSite(t, 2, newConfig(t))
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	worker := s.byRole()["worker"][0]
	name := s.rows()[worker].Hostname
	checkPods := func(present bool) func() error {
		return func() error {
			pods, err := s.kubectl("get", "pods", "--field-selector", "spec.nodeName="+name, "-o", "name")
			if err == nil && strings.Contains(pods, "pod/") != present {
				err = errors.New(pods)
			}
			return err
		}
	}
	// A newly Ready Node keeps its taint briefly, which would send all pods elsewhere.
	s.waitUntainted(name)
	s.eventually(shortTimeout, "a deployment", func() error {
		_, err := s.kubectl("create", "deployment", "web", "--image", "web", "--replicas", "6")
		if err != nil && strings.Contains(err.Error(), "already exists") {
			return nil
		}
		return err
	})
	s.eventually(readyTimeout, "pods on the worker", checkPods(true))

	s.stubReboot(worker) // so that the drained node can be inspected
	s.run(worker, "muster", "node", "reboot")
	s.eventually(readyTimeout, "the machine to be told", func() error {
		command, err := os.ReadFile(filepath.Join(s.NodeDir(worker), "usr-local", "asked"))
		if err == nil && string(command) != "reboot\n" {
			err = fmt.Errorf("it was told %q", command)
		}
		return err
	})
	require.NoError(t, checkPods(false)(), "it restarts with pods on it")
	cordoned, err := s.kubectl("get", "node", name, "-o", "jsonpath={.spec.unschedulable}")
	require.NoError(t, err)
	require.Equal(t, "true", cordoned)

	require.NoError(t, s.Restart(t.Context(), worker))
	s.waitReady(readyTimeout)
	s.eventually(shortTimeout, "pods may come back", func() error {
		cordoned, err := s.kubectl("get", "node", name, "-o", "jsonpath={.spec.unschedulable}")
		if err == nil && cordoned != "" {
			err = errors.New("it is cordoned still")
		}
		return err
	})
}

// stubReboot makes a node write usr-local/asked in its directory instead of rebooting.
func (s *testSite) stubReboot(name string) {
	s.t.Helper()
	s.run(name, "/bin/sh", "-c", `sed -i 's,^"reboot ".*,"reboot "*) echo reboot >/usr/local/asked ;;,' /usr/local/sbin/systemctl`)
}

// A worker, whose credentials show it no other node's pods, has the primary of one database and the only replica of
// another application. Both have a budget that never opens, like the one that CloudNativePG gives its primary.
func TestLongReboot_KeepsLastGoodReplica(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Extra = map[string]any{"upgrade": map[string]any{"drain_timeout": "10s"}}
	s := startSite(t, 2, config)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)
	worker := s.byRole()["worker"][0]
	for _, row := range s.rows() {
		s.waitUntainted(row.Hostname)
	}
	kubectl := func(args ...string) string {
		var out string
		s.eventually(shortTimeout, strings.Join(args, " "), func() (err error) {
			out, err = s.kubectl(args...)
			return err
		})
		return out
	}
	onWorker := []string{"--field-selector", "spec.nodeName=" + s.rows()[worker].Hostname}
	protect := func(app string) (pod string) {
		pod = kubectl(append(onWorker, "get", "pods", "-l", "app="+app, "-o", "jsonpath={.items[0].metadata.name}")...)
		kubectl("label", "pod", pod, "primary="+app)
		kubectl("create", "poddisruptionbudget", app+"-primary", "--selector", "primary="+app, "--min-available", "1")
		return pod
	}
	master := s.rows()[s.masters()[0]].Hostname
	kubectl("cordon", master)
	for _, app := range []string{"db", "single"} {
		kubectl("create", "deployment", app, "--image", app)
		kubectl("rollout", "status", "deployment", app, "--timeout=10s")
	}
	primary := protect("db")
	single := protect("single")
	kubectl("uncordon", master)
	kubectl("scale", "deployment", "db", "--replicas", "4")
	kubectl("rollout", "status", "deployment", "db", "--timeout=10s")
	for i := range 3 { // JSON spells "<" with six bytes, so these add 4.5 MB to the list of the worker's pods
		manifest := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "large-%d", "annotations": {"a": %q}},
			"spec": {"nodeName": %q, "containers": [{"name": "large", "image": "large"}]}}`,
			i, strings.Repeat("<", 250_000), s.rows()[worker].Hostname)
		s.eventually(shortTimeout, "a large pod", func() error {
			return s.Kubectl(t.Context(), lab.Command{
				Args: []string{"apply", "--server-side", "--filename", "-"}, Stdin: strings.NewReader(manifest),
			})
		})
	}

	s.stubReboot(worker)
	s.run(worker, "muster", "node", "reboot")
	t.Log(s.waitWhy(shortTimeout, worker, "RebootPostponed", "db-primary", "--ignore-budgets"))
	s.eventually(shortTimeout, "the worker is uncordoned", func() error {
		if out := kubectl("get", "nodes"); strings.Contains(out, "SchedulingDisabled") {
			return errors.New(out)
		}
		return nil
	})
	pods := kubectl(append(onWorker, "get", "pods", "-l", "app", "-o", "name")...)
	require.ElementsMatch(t, []string{"pod/" + primary, "pod/" + single}, strings.Fields(pods), "only protected pods remain")

	kubectl("label", "pod", primary, "primary-") // a switchover
	s.waitCondition(readyTimeout, worker, condition.Rebooting)
	require.Contains(t, s.run(s.masters()[0], "muster", "logs", "events"), "no other node has a replica of default/single-")
}
