package scenario

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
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
	s.run(worker, "muster", "reboot")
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
