package site

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// One more package moves the broker's UID. Whichever node has its files refuses the release, before any reboot. Without
// files the release passes, and neither a joining machine nor the way back is refused, although they have files by then.
func TestRollout_RefusesOnlyNewReleaseThatRenumbersOwner(t *testing.T) {
	t.Parallel()
	const (
		file = "/var/log/mosquitto.log"
		line = "RUN useradd -r -u 103 -g 65534 -d /var/lib/mosquitto -s /usr/sbin/nologin mosquitto"
	)
	withBroker := func(version string, uid int) string {
		return buildImage(t, version, map[string]string{
			"etc/passwd": fmt.Sprintf("mosquitto:x:%d:65534::/var/lib/mosquitto:/usr/sbin/nologin\n", uid),
		})
	}
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	v1, v2 := withBroker("v1", 103), withBroker("v2", 104)
	s := startSite(t, 2, config, withImage(v1))
	s.waitReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	s.waitBooted(master, "v1 from active")
	giveFile := func(node, uid string) { s.run(node, "install", "-o", uid, "/dev/null", file) }
	requireVersion := func(version string) {
		t.Helper()
		for _, name := range s.names() {
			s.waitOutput(2*readyTimeout, "Running "+version, name, "muster", "os", "status")
		}
		s.waitRollout(master, rollout.PhaseDone)
	}

	t.Log("both nodes have the files")
	giveFile(master, "103")
	giveFile(worker, "103") // it stages the image while the master is still checking it
	_, err := s.Exec(t.Context(), master, "muster", "rollout", "start", v2)
	t.Log(err)
	require.ErrorContains(t, err, "user mosquitto (103 to 104) owns "+file)
	require.ErrorContains(t, err, line)
	s.requireExit(api.ExitRefused, master, "muster", "os", "upgrade", v2)

	t.Log("only the worker has them")
	s.run(master, "rm", file)
	s.startRollout(master, v2)
	halted, _ := s.waitRollout(master, rollout.PhaseHalted)
	t.Log(s.run(master, "muster", "rollout", "status"))
	refusal, _ := halted.Conditions.Find(condition.ReleaseRenumbersUsers)
	require.Contains(t, refusal.Args["error"], line, halted.Conditions)
	for _, name := range s.names() {
		require.Len(t, s.bootedSlots(name), 1, "%s has not rebooted", name)
	}

	t.Log("no node has them")
	s.run(worker, "rm", file)
	s.run(master, "muster", "rollout", "resume")
	requireVersion("v2")

	t.Log("a machine joins with v1 and its files")
	require.NoError(t, s.Erase(t.Context(), worker))
	require.NoError(t, s.Configure(t.Context(), worker, config.yaml(t)))
	created := filepath.Join(s.NodeDir(worker), "var-log", filepath.Base(file))
	require.NoError(t, os.MkdirAll(filepath.Dir(created), 0o755))
	require.NoError(t, os.WriteFile(created, nil, 0o600))
	require.NoError(t, os.Chown(created, 103, 0))
	require.NoError(t, s.Start(t.Context(), worker))
	requireVersion("v2")
	require.Equal(t, "103", strings.TrimSpace(s.run(worker, "stat", "-c", "%u", file)))

	t.Log("an undo")
	for _, name := range s.names() {
		giveFile(name, "104")
	}
	s.run(master, "muster", "rollout", "undo")
	requireVersion("v1")
}
