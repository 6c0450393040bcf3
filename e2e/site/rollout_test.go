package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles/rollout"
)

// rollout returns the rollout status from a master.
func (s *testSite) rollout(master string) (now api.Rollout, err error) {
	return lab.Call(s.t.Context(), s.Lab, master, api.GetRollout, nil)
}

// waitRollout waits until the rollout is in a state, and returns each node's image version by name.
func (s *testSite) waitRollout(master string, state rollout.Phase) (now api.Rollout, versions map[string]string) {
	s.t.Helper()
	s.eventually(2*readyTimeout, "the rollout is "+string(state), func() (err error) {
		if now, err = s.rollout(master); err == nil && now.State != state {
			err = fmt.Errorf("it is %+v", now)
		}
		return err
	})
	versions = map[string]string{}
	rows := s.rows()
	for _, name := range s.names() {
		i := slices.IndexFunc(now.Machines, func(m api.RolloutMachine) bool { return m.ID == rows[name].ID })
		require.GreaterOrEqual(s.t, i, 0, "%s is not in the rollout", name)
		versions[name] = now.Machines[i].ImageVersion
	}
	return now, versions
}

// waitTarget waits until the site's target has a version, or until there is none if that is "".
func (s *testSite) waitTarget(master, version string) {
	s.t.Helper()
	s.eventually(readyTimeout, fmt.Sprintf("the target is %q", version), func() error {
		now, err := s.rollout(master)
		if err == nil && now.Target.Version != version {
			err = fmt.Errorf("it is %+v", now)
		}
		return err
	})
}

// startRollout starts a rollout, retrying until the site accepts it.
func (s *testSite) startRollout(master, image string) {
	s.t.Helper()
	s.eventually(shortTimeout, "the rollout to begin", func() error {
		_, err := s.Exec(s.t.Context(), master, "muster", "rollout", "start", image)
		return err
	})
}

// An image with an SSH host key is rejected up front. One whose agent crashes is tried by one machine, which
// rolls back automatically. A fixed image reaches all machines, and the preview names its hidden files.
func TestRollout_BadImageStopsAtFirstMachine(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	config.Extra = map[string]any{"install": map[string]any{"bind_mounts": []string{"/srv/till"}}}
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)))
	shared := buildImage(t, "v1.5", map[string]string{"etc/ssh/ssh_host_ed25519_key": "secret"})
	bad := buildImage(t, "v2", map[string]string{"usr/bin/muster": crashingAgent(t)})
	fixed := buildImage(t, "v3", map[string]string{"home/till/agent": "v3", "srv/till/prices": "v3"})
	s.waitReady(readyTimeout)
	master := s.masters()[0]

	s.eventually(shortTimeout, "the master refuses a shared identity", func() error {
		_, err := s.Exec(t.Context(), master, "muster", "rollout", "start", shared)
		if err == nil || !strings.Contains(err.Error(), "/usr/lib/muster/adopt") {
			return fmt.Errorf("it says: %w", err)
		}
		return nil
	})

	s.requireExit(api.ExitRefused, s.byRole()["worker"][0], "muster", "rollout", "start", bad)
	s.startRollout(master, bad)
	halted, versions := s.waitRollout(master, rollout.PhaseHalted)
	rolledBack, _ := halted.Conditions.Find(condition.NodeRolledBack)
	require.Subset(t, rolledBack.Args, map[string]string{"image": "v2", "previous": "v1"}, halted.Conditions)
	for _, name := range s.names() {
		require.Equal(t, "v1", versions[name], name)
	}
	var preview string
	s.eventually(shortTimeout, "the rollout to begin", func() (err error) {
		preview, err = s.Exec(t.Context(), master, "sh", "-c", "muster rollout start "+fixed+" 2>&1")
		return err
	})
	require.Regexp(t, "into v3.*\nnote: .* /home/till/agent;.*\nnote: .* /srv/till/prices;", preview)
	done, versions := s.waitRollout(master, rollout.PhaseDone)
	require.Len(t, done.Notes, 2)
	for _, name := range s.names() {
		require.Equal(t, "v3", versions[name], name)
	}
}

// Static checks cannot detect these bad images. One has no network, as happens when its configuration names the build
// machine's NIC, and the other reboots in a loop. Each is tried by one machine, which rolls back automatically.
func TestLongRollout_RollsBackImageThatFailsAtRuntime(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	config.Extra = map[string]any{"upgrade": map[string]any{"health_deadline": "20s"}}
	s := startSite(t, 3, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master := s.masters()[0]
	for _, bad := range []struct {
		version string
		fault   []string // command that simulates the defect after boot
	}{
		{"no-network", []string{"ip", "link", "set", "eth0", "down"}},
		{"restarts", []string{"systemctl", "reboot"}},
	} {
		before, tried := map[string]int{}, map[string][]string{}
		for _, name := range s.names() {
			before[name] = len(s.bootedSlots(name))
		}
		s.startRollout(master, buildImage(t, bad.version, nil))
		s.eventually(2*readyTimeout, "the machine that tries "+bad.version+" to be back", func() error {
			back := false
			for _, name := range s.names() {
				for _, slot := range s.bootedSlots(name)[before[name]+len(tried[name]):] {
					tried[name] = append(tried[name], slot)
					if back = slot == "passive"; !back {
						_, _ = s.Exec(t.Context(), name, bad.fault...) // the fault may kill the command too
					}
				}
			}
			if !back {
				return fmt.Errorf("machines started from %v", tried)
			}
			return nil
		})
		now, versions := s.waitRollout(master, rollout.PhaseHalted)
		t.Log(now.Conditions)
		require.Len(t, tried, 1, "one machine tries it")
		for name, starts := range tried {
			require.Equal(t, []string{"active", "active", "passive"}, starts, "%s: upgrade.tries is 2", name)
		}
		for _, name := range s.names() {
			require.Equal(t, "v1", versions[name], name)
			require.Len(t, s.bootedSlots(name), before[name]+len(tried[name]), "no other machine restarts")
		}
	}
}

// A machine can return to the old image without a rollback: it loses its boot environment, or is reinstalled.
func TestLongRollout_UpgradesMachineThatLostItsImage(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	s := startSite(t, 2, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	s.startRollout(master, buildImage(t, "v2", nil))
	s.waitRollout(master, rollout.PhaseDone)
	requireUpgradeFrom := func(slot string) {
		before := len(s.bootedSlots(worker))
		require.NoError(t, s.Start(t.Context(), worker))
		s.waitOutput(readyTimeout, "Running v2", worker, "muster", "os", "status")
		s.waitOutput(readyTimeout, "Health check passed", worker, "muster", "os", "status")
		s.waitRollout(master, rollout.PhaseDone)
		require.Equal(t, []string{slot, "active"}, s.bootedSlots(worker)[before:])
	}

	require.NoError(t, s.Kill(t.Context(), worker))
	require.NoError(t, os.Remove(filepath.Join(s.NodeDir(worker), "oem", "grubenv")))
	requireUpgradeFrom("passive")

	require.NoError(t, s.Erase(t.Context(), worker))
	require.NoError(t, s.Configure(t.Context(), worker, config.yaml(t)))
	requireUpgradeFrom("active")
}

// A machine whose image blocks all ingress considers itself healthy. The site detects it before any other node takes
// the image.
func TestLongRollout_ImageBlockingIngressStopsAtFirstMachine(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 3
	s := startSite(t, 3, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	master, workers := s.masters()[0], s.byRole()["worker"]
	s.startRollout(master, buildImage(t, "closed", nil))
	var tried string
	s.eventually(readyTimeout, "a worker to try the image", func() error {
		for _, name := range workers {
			if len(s.bootedSlots(name)) > 1 {
				tried = name
				return nil
			}
		}
		return errors.New("nobody has restarted")
	})
	s.run(tried, "sh", "-c", `iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT &&
		iptables -A INPUT -i lo -j ACCEPT && iptables -A INPUT -p tcp --dport 22 -j ACCEPT && iptables -P INPUT DROP`)
	t.Log(s.waitCondition(readyTimeout, master, condition.NodeBlocksIngress))
	s.waitBooted(tried, "closed from active")

	s.run(master, "muster", "rollout", "undo")
	s.waitBooted(tried, "v1 from passive")
	for _, name := range s.others(tried) {
		require.Len(t, s.bootedSlots(name), 1, "%s has not restarted", name)
	}
}

// bootedSlots returns the slot of each of a node's boots.
func (s *testSite) bootedSlots(name string) (slots []string) {
	for line := range strings.Lines(s.agentLog(name)) {
		if rest, ok := strings.CutPrefix(line, "lab: booting from "); ok {
			slot, _, _ := strings.Cut(rest, ",")
			slots = append(slots, slot)
		}
	}
	return slots
}
