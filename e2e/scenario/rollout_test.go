package scenario

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles/rollout"
)

// rollout asks a master how far the site is.
func (s *testSite) rollout(master string) (now api.Rollout, err error) {
	return now, s.askJSON(master, &now, "muster", "rollout", "status", "-o", "json")
}

// waitRollout waits until the rollout is in a state, and returns what each machine runs then, by the nodes' names.
func (s *testSite) waitRollout(master string, state rollout.Phase) (now api.Rollout, runs map[string]string) {
	s.t.Helper()
	s.eventually(2*readyTime, "the rollout is "+string(state), func() (err error) {
		if now, err = s.rollout(master); err == nil && now.State != state {
			err = fmt.Errorf("it is %+v", now)
		}
		return err
	})
	runs = map[string]string{}
	rows := s.rows()
	for _, name := range s.names() {
		i := slices.IndexFunc(now.Machines, func(m api.RolloutMachine) bool { return m.ID == rows[name].ID })
		require.GreaterOrEqual(s.t, i, 0, "%s is not in the rollout", name)
		runs[name] = now.Machines[i].ImageVersion
	}
	return now, runs
}

// startRollout tells the site, once every machine is known to follow.
func (s *testSite) startRollout(master, image string, options ...string) {
	s.t.Helper()
	s.eventually(soonTime, "the rollout to begin", func() error {
		_, err := s.Exec(s.t.Context(), master, append([]string{"muster", "rollout", "start", image}, options...)...)
		return err
	})
}

// A site is told once, and every machine brings itself to the image. Kubernetes is written to all the time.
func TestLongRolloutWhileKubernetesIsWrittenTo(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.Masters = 6, 2
	s := site(t, 6, config, hollow, withImage(image(t, "v1", nil)))
	next := image(t, "v2", nil)
	s.waitReady(readyTime)
	s.formed(readyTime, "n1")
	_, err := s.kubectl("create", "configmap", "written")
	require.NoError(t, err)
	master := s.masters()[0]

	watch := s.watchMasters(s.masters())
	began := time.Now()
	s.startRollout(master, next, "--soak", "1s")
	_, runs := s.waitRollout(master, rollout.PhaseDone)
	watch.end()
	t.Logf("three masters and three workers on another image after %s: %s at most between two writes",
		time.Since(began).Round(time.Second), watch.longestGap().Round(10*time.Millisecond))
	for _, name := range s.names() {
		require.Equal(t, "v2", runs[name], name)
	}
	require.Empty(t, watch.together)
	s.eventually(soonTime, "pods may go everywhere", func() error {
		cordoned, err := s.kubectl("get", "nodes", "-o", "jsonpath={.items[*].spec.unschedulable}")
		if err == nil && cordoned != "" {
			err = errors.New("a node is cordoned still")
		}
		return err
	})
}

// No site begins with an image that does not start. One that starts and does not do is tried by one machine, which
// goes back by itself. A mended one goes everywhere.
func TestRolloutOfABadImageStopsAtTheFirstMachine(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 2
	s := site(t, 2, config, withImage(image(t, "v1", nil)))
	withoutLinker, err := os.ReadFile("/bin/false")
	require.NoError(t, err)
	dead := image(t, "v1.5", map[string]string{"usr/bin/muster": string(withoutLinker)})
	bad, mended := image(t, "v2", map[string]string{"usr/bin/muster": endsAtOnce(t)}), image(t, "v3", nil)
	s.waitReady(readyTime)
	master := s.masters()[0]

	s.eventually(soonTime, "the master refuses what does not start", func() error {
		_, err := s.Exec(t.Context(), master, "muster", "rollout", "start", dead)
		if err == nil || !strings.Contains(err.Error(), "/usr/bin/muster: needs /lib") {
			return fmt.Errorf("it says: %w", err)
		}
		return nil
	})

	s.refused(api.ExitRefused, s.byRole()["worker"][0], "muster", "rollout", "start", bad)
	s.startRollout(master, bad, "--soak", "1s")
	halted, runs := s.waitRollout(master, rollout.PhaseHalted)
	require.Contains(t, halted.Reason, "did not stay with v2 and runs v1")
	for _, name := range s.names() {
		require.Equal(t, "v1", runs[name], name)
	}
	s.startRollout(master, mended, "--soak", "1s")
	_, runs = s.waitRollout(master, rollout.PhaseDone)
	for _, name := range s.names() {
		require.Equal(t, "v3", runs[name], name)
	}
}

// No check of files finds these: an image that brings up no network, as one does that names the card of the machine where
// it was built, and one that restarts whenever it starts. One machine of the site tries each, and goes back by itself.
func TestLongRolloutOfAnImageThatOnlyAMachineFindsBad(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	config.Beside = map[string]any{"upgrade": map[string]any{"health_deadline": "20s"}}
	s := site(t, 3, config, withImage(image(t, "v1", nil)))
	s.waitReady(readyTime)
	master := s.masters()[0]
	for _, bad := range []struct {
		version string
		fault   []string // what the image does when it has started
	}{
		{"no-network", []string{"ip", "link", "set", "eth0", "down"}},
		{"restarts", []string{"systemctl", "reboot"}},
	} {
		before, tried := map[string]int{}, map[string][]string{}
		for _, name := range s.names() {
			before[name] = len(s.starts(name))
		}
		s.startRollout(master, image(t, bad.version, nil), "--soak", "1s")
		s.eventually(2*readyTime, "the machine that tries "+bad.version+" to be back", func() error {
			back := false
			for _, name := range s.names() {
				for _, slot := range s.starts(name)[before[name]+len(tried[name]):] {
					tried[name] = append(tried[name], slot)
					if back = slot == "passive"; !back {
						_, _ = s.Exec(t.Context(), name, bad.fault...) // which may end the command, too
					}
				}
			}
			if !back {
				return fmt.Errorf("machines started from %v", tried)
			}
			return nil
		})
		now, runs := s.waitRollout(master, rollout.PhaseHalted)
		t.Log(now.Reason)
		require.Len(t, tried, 1, "one machine tries it")
		for name, starts := range tried {
			require.Equal(t, []string{"active", "active", "passive"}, starts, "%s: upgrade.tries is 2", name)
		}
		for _, name := range s.names() {
			require.Equal(t, "v1", runs[name], name)
			require.Len(t, s.starts(name), before[name]+len(tried[name]), "no other machine restarts")
		}
	}
}

// A machine whose image brings a closed firewall is well by its own word. Its site finds out before anybody else takes
// that image.
func TestLongRolloutOfAnImageThatLetsNobodyInStopsAtTheFirstMachine(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 3
	s := site(t, 3, config, hollow, withImage(image(t, "v1", nil)))
	s.waitReady(readyTime)
	master, workers := s.masters()[0], s.byRole()["worker"]
	s.startRollout(master, image(t, "closed", nil), "--soak", "1s")
	var tried string
	s.eventually(readyTime, "a worker to try the image", func() error {
		for _, name := range workers {
			if len(s.starts(name)) > 1 {
				tried = name
				return nil
			}
		}
		return errors.New("nobody has restarted")
	})
	s.run(tried, "sh", "-c", `iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT &&
		iptables -A INPUT -i lo -j ACCEPT && iptables -A INPUT -p tcp --dport 22 -j ACCEPT && iptables -P INPUT DROP`)
	t.Log(s.waitWhy(readyTime, master, "lets no other machine in"))
	s.waitRuns(tried, "closed from active")

	s.run(master, "muster", "rollout", "undo")
	s.waitRuns(tried, "v1 from passive")
	for _, name := range s.others(tried) {
		require.Len(t, s.starts(name), 1, "%s has not restarted", name)
	}
}

// starts returns the slots that a node was started from.
func (s *testSite) starts(name string) (slots []string) {
	for line := range strings.Lines(s.agentLog(name)) {
		if rest, is := strings.CutPrefix(line, "lab: the node starts from "); is {
			slot, _, _ := strings.Cut(rest, ",")
			slots = append(slots, slot)
		}
	}
	return slots
}
