package site

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/roles/rollout"
	osimage "github.com/muster-edge/muster/upgrade/image"
)

// startRolloutSite starts three masters and workers on v1, without Kubernetes.
func startRolloutSite(t *testing.T, nodes int) *testSite {
	t.Helper()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Masters = true, nodes, 2
	s := startSite(t, nodes, config, withImage(buildImage(t, "v1", nil)))
	s.waitReady(readyTimeout)
	return s
}

// watchLeases polls the rollout's reboot leases. stop fails the test if two masters ever held one at once.
func (s *testSite) watchLeases() (stop func()) {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	s.t.Cleanup(cancel)
	names, masters := s.names(), map[string]bool{}
	for _, name := range s.masters() {
		masters[s.id(name)] = true
	}
	seen, overlaps := false, []string{}
	var watching sync.WaitGroup
	watching.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			var state rollout.State
			// Rotate through the nodes, since one may be off.
			rows, err := s.ledger(names[i%len(names)], "rollout")
			if err == nil && len(rows) == 1 && json.Unmarshal(rows[0].Value, &state) == nil {
				maps.DeleteFunc(state.Leases, func(id string, _ rollout.Lease) bool { return !masters[id] })
				seen = seen || len(state.Leases) == 1
				if len(state.Leases) > 1 {
					overlaps = append(overlaps, fmt.Sprintf("%d: %v", rows[0].Index, state.Leases))
				}
			}
			_ = process.Sleep(ctx, time.Second)
		}
	})
	return func() {
		s.t.Helper()
		cancel()
		watching.Wait()
		require.True(s.t, seen, "no master was seen holding a restart lease")
		require.Empty(s.t, overlaps, "two masters hold restart leases at once")
	}
}

// waitStep waits until a machine that matches ok is in one of the steps, and returns its name.
func (s *testSite) waitStep(via string, ok func(api.RolloutMachine) bool, steps ...rollout.Step) (name string) {
	s.t.Helper()
	s.eventually(readyTimeout, fmt.Sprintf("a machine is %v", steps), func() error {
		now, err := s.rollout(via)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(now.Machines, func(m api.RolloutMachine) bool {
			return ok(m) && slices.Contains(steps, m.Step)
		})
		if i < 0 {
			return fmt.Errorf("none is: %+v", now)
		}
		name = s.nodeWith(now.Machines[i].ID)
		return nil
	})
	return name
}

func isMaster(m api.RolloutMachine) bool { return m.Role.IsMaster() }
func isWorker(m api.RolloutMachine) bool { return !m.Role.IsMaster() }
func anyMachine(api.RolloutMachine) bool { return true }

// waitVersion waits until via reports that all machines run the version.
func (s *testSite) waitVersion(via, version string) {
	s.t.Helper()
	s.eventually(2*readyTimeout, "everybody runs "+version, func() error {
		now, err := s.rollout(via)
		if err != nil {
			return err
		}
		for _, m := range now.Machines {
			if m.ImageVersion != version || m.Step != rollout.Done {
				err = errors.Join(err, fmt.Errorf("%s runs %s: %s: %s", m.Hostname, m.ImageVersion, m.Step, m.Conditions))
			}
		}
		if err == nil && now.State != rollout.PhaseDone {
			err = fmt.Errorf("it is %s: %s", now.State, now.Conditions)
		}
		return err
	})
}

// The coordinator loses power in each phase. The rollout continues unattended.
func TestLongRollout_SurvivesCoordinatorLoss(t *testing.T) {
	t.Parallel()
	s := startRolloutSite(t, 5)
	next := buildImage(t, "v2", nil)
	stop := s.watchLeases()
	worker := s.byRole()["worker"][0]
	s.startRollout(s.masters()[0], next)
	for _, strike := range []struct {
		match func(api.RolloutMachine) bool
		steps []rollout.Step
	}{
		{anyMachine, []rollout.Step{rollout.Staging, rollout.Waiting}},
		{isWorker, []rollout.Step{rollout.Draining, rollout.Restarting, rollout.Soaking}},
		{isMaster, []rollout.Step{rollout.Draining, rollout.Restarting, rollout.Soaking}},
	} {
		at := s.waitStep(worker, strike.match, strike.steps...)
		coordinator := s.coordinator()
		t.Logf("%s: %s is %v, and %s coordinates", time.Now().Format(time.TimeOnly), at, strike.steps, coordinator)
		s.endOutage(s.cutPower(coordinator))
	}
	s.waitVersion(worker, "v2")
	stop()
	for _, name := range s.names() {
		require.Contains(t, s.run(name, "muster", "os", "status"), "v2", name)
	}
}

// An admin pauses, undoes and retargets a running rollout. The site follows each command, and leaves a manually
// installed image alone.
func TestLongRollout_FollowsAdminCommands(t *testing.T) {
	t.Parallel()
	s := startRolloutSite(t, 5)
	next, newer, manual := buildImage(t, "v2", nil), buildImage(t, "v3", nil), buildImage(t, "v4", nil)
	stop := s.watchLeases()
	master, workers := s.masters()[0], s.byRole()["worker"]
	runRollout := func(args ...string) {
		t.Log(args, "\n"+s.run(master, append([]string{"muster", "rollout"}, args...)...))
	}

	s.startRollout(master, next)
	s.waitStep(master, isWorker, rollout.Restarting, rollout.Soaking)
	runRollout("pause", "--reason", "open day")
	s.eventually(readyTimeout, "the canary is back", func() error {
		now, err := s.rollout(master)
		for _, m := range now.Machines {
			if m.Step != rollout.Done && m.Step != rollout.Waiting {
				err = errors.Join(err, fmt.Errorf("%s is %s", m.Hostname, m.Step))
			}
		}
		return err
	})
	runRollout("status")
	runRollout("resume")
	s.waitStep(master, isMaster, rollout.Restarting, rollout.Soaking)
	runRollout("undo")
	s.waitVersion(master, "v1")
	runRollout("status")
	s.requireExit(api.ExitUsage, master, "muster", "rollout", "resume") // the configuration no longer names v2
	s.startRollout(master, next)
	s.waitStep(master, isMaster, rollout.Restarting, rollout.Soaking)

	// One worker is upgraded manually, and the site gets a newer target.
	s.run(workers[1], "muster", "os", "upgrade", manual)
	s.startRollout(s.masters()[1], newer)
	runRollout("status")
	s.eventually(2*readyTimeout, "everybody else runs v3", func() error {
		now, err := s.rollout(master)
		for _, m := range now.Machines {
			if m.ID != s.id(workers[1]) && m.ImageVersion != "v3" {
				err = errors.Join(err, fmt.Errorf("%s runs %s: %s", m.Hostname, m.ImageVersion, m.Conditions))
			}
		}
		return err
	})
	runRollout("status")
	s.run(workers[1], "muster", "node", "reboot")
	s.waitBooted(workers[1], "v4 from active")
	runRollout("status")
	runRollout("resume", s.rows()[workers[1]].Hostname)
	s.waitVersion(master, "v3")

	// A file without a release keeps the site's.
	out, err := s.applyConfig(master, []byte(s.editedConfig(master, map[string]any{"upgrade.release": nil})))
	require.NoError(t, err, out)
	s.waitTarget(master, "v3")
	s.waitVersion(master, "v3")
	runRollout("history")
	stop()
}

// First all nodes lose power while the masters are upgrading. Then single nodes lose power while they hold the reboot
// lock. Finally a worker that holds it is partitioned while the site gets a newer target.
func TestLongRollout_SurvivesBlackout(t *testing.T) {
	t.Parallel()
	s := startRolloutSite(t, 5)
	images := []string{buildImage(t, "v2", nil), buildImage(t, "v3", nil), buildImage(t, "v4", nil)}
	stop := s.watchLeases()
	master := s.masters()[0]
	s.startRollout(master, images[0])
	s.waitStep(master, isMaster, rollout.Restarting, rollout.Soaking)
	require.NoError(t, s.Kill(t.Context()))
	hold(t, outageDuration)
	require.NoError(t, s.Start(t.Context()))
	s.waitVersion(master, "v2")

	// In rollout.json, Armed is the image that a node is about to make its next boot, and Phase is the node's phase in
	// the restart sequence.
	readState := func(name, file string) (now struct{ Armed, Phase string }) {
		raw, err := os.ReadFile(s.stateFile(name, file))
		if err == nil {
			err = json.Unmarshal(raw, &now)
		}
		require.NoError(t, err, name)
		return now
	}
	chosen := map[string]string{}
	for _, name := range s.names() {
		chosen[name] = readState(name, "rollout.json").Armed
	}
	remaining := s.names()
	strike := func(desc string, now func(name string) bool) {
		victim := pollFast(t, readyTimeout, desc, func() (string, bool) {
			i := slices.IndexFunc(remaining, now)
			return remaining[max(i, 0)], i >= 0
		})
		t.Logf("%s: %s", victim, desc)
		s.endOutage(s.cutPower(victim))
		remaining = slices.DeleteFunc(remaining, func(name string) bool { return name == victim })
	}
	hostnames := map[string]string{}
	for name, row := range s.rows() {
		hostnames[name] = row.Hostname
	}
	s.startRollout(master, images[1])
	strike("it may restart", func(name string) bool {
		may := hostnames[name] + " acquired a lease to reboot into v3"
		return slices.ContainsFunc(s.names(), func(by string) bool { return s.hasLogged(by, may) })
	})
	strike("it arms the image", func(name string) bool { return readState(name, "rollout.json").Armed != chosen[name] })
	strike("it has armed the image", func(name string) bool { return readState(name, restart.StateFile).Phase == "restarting" })

	alone := s.waitStep(master, isWorker, rollout.Draining, rollout.Restarting, rollout.Soaking) // the canary is done
	require.NoError(t, s.Partition(t.Context(), []string{alone}, s.others(alone)))
	s.startRollout(master, images[2])
	hold(t, time.Minute)
	t.Log(s.run(master, "muster", "rollout", "status"))
	t.Log(s.run(alone, "muster", "rollout", "status"))
	t.Log(s.why(alone))
	require.NoError(t, s.Heal(t.Context()))
	s.waitVersion(master, "v4")
	stop()
}

// A pod can never be evicted, and all masters simultaneously need a K3s restart for a new setting. Both only delay the
// rollout, and no node stays cordoned.
func TestLongRollout_SharesRebootLockWithK3sRestarts(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Extra = map[string]any{"upgrade.drain_timeout": "15s"}
	s := threeMastersAndWorker.start(t, config, t.TempDir(), withImage(buildImage(t, "v1", nil)))
	next := buildImage(t, "v2", nil)
	for _, args := range [][]string{
		{"create", "deployment", "web", "--image", "web"},
		{"create", "poddisruptionbudget", "never", "--selector", "app=web", "--max-unavailable", "0"},
	} {
		s.eventually(shortTimeout, args[1], func() error {
			_, err := s.kubectl(args...)
			if err != nil && strings.Contains(err.Error(), "already exists") {
				return nil
			}
			return err
		})
	}
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	stop, watch := s.watchLeases(), s.watchMasters(s.masters())
	s.startRollout(master, next)
	s.waitStep(worker, isMaster, rollout.Draining, rollout.Restarting, rollout.Soaking)
	t.Log(s.run(worker, "muster", "rollout", "status"))
	s.eventually(readyTimeout, "a master is back, and the next one holds the restart lease", func() error {
		now, err := s.rollout(worker)
		done := slices.ContainsFunc(now.Machines, func(m api.RolloutMachine) bool {
			return isMaster(m) && m.Step == rollout.Done
		})
		if err == nil && !done {
			err = errors.New("none yet")
		}
		return err
	})
	s.applyArgs("--tls-san=green.edge.test")
	hold(t, 10*time.Second)
	t.Log(s.run(worker, "muster", "rollout", "status"))
	for _, name := range s.masters() {
		why, err := s.Why(t.Context(), name)
		t.Log(name, why, err)
	}
	s.waitVersion(master, "v2")
	s.waitK3sArg("green", s.masters()...)
	watch.stop()
	t.Logf("%s at most between two writes", watch.longestGap().Round(10*time.Millisecond))
	require.Empty(t, watch.concurrentOutages)
	stop()
	s.eventually(shortTimeout, "pods may go everywhere", func() error {
		cordoned, err := s.kubectl("get", "nodes", "-o", "jsonpath={.items[*].spec.unschedulable}")
		if err == nil && cordoned != "" {
			err = errors.New("a node is cordoned still")
		}
		return err
	})
}

// A worker returns with a newer K3s than the masters'. It switches to their image without the reboot lock, even while
// the rollout is paused, and does not start K3s until then.
func TestLongRollout_RevertsWorkerWithNewerK3s(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 2
	ref := buildImage(t, "v1", nil)
	// Use an OCI layout that the nodes can read. Given a rootfs, the rollout would pack an image with a different
	// digest from the one that they run.
	layout := strings.TrimPrefix(ref, "dir:") + ".oci"
	_, err := osimage.Pack(t.Context(), osimage.PackOptions{Root: strings.TrimPrefix(ref, "dir:"), Out: layout})
	require.NoError(t, err)
	first := "ocifile:" + layout
	s := startSite(t, 2, config, withImage(ref), func(o *siteOptions) {
		o.Image = first
		o.Binds[filepath.Dir(binaries.k3s)] = filepath.Dir(binaries.k3s)
	})
	newer := buildImage(t, "v9", map[string]string{"usr/bin/k3s": fmt.Sprintf(`#!/bin/bash
if [ "$1" = --version ]; then echo "k3s version v1.99.0+k3s1 (from another time)"; exit; fi
exec -a "${0##*/}" %s "$@"
`, binaries.k3s)})
	s.waitReady(readyTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]
	s.startRollout(master, first)
	s.waitVersion(master, "v1")
	s.run(master, "muster", "rollout", "pause")

	s.run(worker, "muster", "os", "upgrade", newer)
	s.run(worker, "muster", "node", "reboot", "--now")
	s.waitBooted(worker, "v9 from active")
	hostname := s.rows()[worker].Hostname
	s.eventually(shortTimeout, "the worker is held", func() error {
		_, err := s.Exec(t.Context(), master, "muster", "rollout", "resume", hostname)
		return err
	})
	t.Log(s.run(master, "muster", "rollout", "status"))
	s.endOutage(s.cutPower(worker))
	s.waitBooted(worker, "v1 from passive")
	s.waitReady(readyTimeout)
	t.Log(s.run(worker, "muster", "logs", "events"))
	t.Log(s.run(master, "muster", "rollout", "status"))
}
