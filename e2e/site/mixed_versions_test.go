package site

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles"
)

// baselineVersion is the version of the image with the baseline's muster, and the version that this binary reports.
const baselineVersion = "baseline"

// baselineImage builds the baseline's muster, and returns its path, an image with it, and its feature level.
func baselineImage(t *testing.T) (binary, image string, level int) {
	t.Helper()
	binary = runBuildScript(t, "../fixtures/baseline/build")
	content, err := os.ReadFile(binary)
	require.NoError(t, err)
	features, err := exec.Command(binary, "internal", "features").Output()
	require.NoError(t, err)
	files := map[string]string{"usr/bin/muster": string(content), "usr/lib/muster/features": string(features)}
	return binary, buildImage(t, baselineVersion, files), parseLevel(t, features)
}

func parseLevel(t *testing.T, features []byte) int {
	t.Helper()
	level, err := strconv.Atoi(strings.TrimSpace(string(features)))
	require.NoError(t, err)
	return level
}

// waitImage waits until nodes are ready with an image that has passed its health check, and have returned their leases.
func (s *testSite) waitImage(version string, names ...string) {
	s.t.Helper()
	timeout := time.Duration(len(names)) * readyTimeout // they reboot one at a time
	s.eventually(timeout, fmt.Sprintf("%s run %s", names, version), func() error {
		for _, name := range names {
			status, err := s.status(name)
			if err != nil {
				return err
			}
			runsImage := status.ImageVersion == version && status.Verdict == api.VerdictGood
			if !runsImage || status.Phase != api.PhaseRunning {
				return fmt.Errorf("%s reports %+v", name, status)
			}
			require.Equal(s.t, version == baselineVersion, status.Version == baselineVersion, "the agent of %s", name)
			rows, err := s.ledger(name, roles.KeyRollout)
			var record struct{ Leases map[string]any }
			if len(rows) > 0 {
				require.NoError(s.t, json.Unmarshal(rows[0].Value, &record))
			}
			if err != nil || len(record.Leases) > 0 {
				return fmt.Errorf("the leases are %v (error: %w)", record.Leases, err)
			}
		}
		return nil
	})
}

// waitRecord waits until the nodes' copies of a record contain text.
func (s *testSite) waitRecord(key, text string, names ...string) {
	s.t.Helper()
	s.eventually(shortTimeout, fmt.Sprintf("%s has %s", key, text), func() error {
		for _, name := range names {
			if rows, err := s.ledger(name, key); len(rows) != 1 || !strings.Contains(string(rows[0].Value), text) {
				return fmt.Errorf("%s has %+v (error: %w)", name, rows, err)
			}
		}
		return nil
	})
}

// Three masters and a worker on the baseline keep their application through a partial upgrade, a rollback and the whole
// upgrade. The feature level rises only with the next image, which replaces the baseline in the passive slots.
func TestLongMixedVersions_SiteUpgradesFromBaselineAndRollsBack(t *testing.T) {
	t.Parallel()
	_, old, oldLevel := baselineImage(t)
	features, err := binaryFeatures()
	require.NoError(t, err)
	newLevel, current, next := parseLevel(t, features), buildImage(t, "current", nil), buildImage(t, "next", nil)
	config, dir := newConfig(t), t.TempDir()
	config.MinimumNodes = 4
	config.Masters = 2
	bind := func(o *siteOptions) { o.Binds[dir] = dir }
	site := startSite(t, 4, config, withRealPods, withHelm(t), withImage(old), bind)
	site.waitReady(readyTimeout)
	s := shopSite{site, dir, site.coordinator(), site.byRole()["worker"][0]}
	masters := s.masters()
	require.Len(t, masters, 3)
	all := s.names()
	others := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return name == s.master })
	s.run(s.master, s.start(s.bundle("v1", "", "", ""), "--wait")...)

	// check requires that the application serves, that the ledger and Kubernetes take writes on every master, and
	// that every node knows the feature level.
	check := func(stage, application string, level int) {
		t.Helper()
		t.Log(stage)
		s.waitServing(application, strings.Repeat("agent="+application+" ", len(all))+"db="+application+" web="+application)
		for _, master := range masters {
			record := stage + "-" + master
			s.run(master, "muster", "site", "dns", "set", record, "192.0.2.1")
			s.waitRecord(roles.PrefixDNS+record, "192.0.2.1", all...)
			_, err := s.kubectlOn(master, "create", "configmap", record)
			require.NoError(t, err)
		}
		s.waitRecord(roles.KeyFeature, fmt.Sprintf(`"level":%d`, level), all...)
	}
	s.waitImage(baselineVersion, all...)
	check("old", "v1", oldLevel)

	s.run(s.master, "muster", "rollout", "pause", s.rows()[s.master].Hostname)
	s.startRollout(s.master, current)
	s.waitImage("current", others...)
	s.waitImage(baselineVersion, s.master)
	check("mixed", "v1", oldLevel)

	s.run(s.master, "muster", "rollout", "undo")
	s.waitImage(baselineVersion, all...)
	check("rolled-back", "v1", oldLevel)

	s.run(s.master, "muster", "rollout", "resume", s.rows()[s.master].Hostname)
	s.startRollout(s.master, current)
	s.waitImage("current", all...)
	check("new", "v1", oldLevel)
	releases, err := s.kubectl("get", "secrets", "-n", "shop", "-l", "owner=helm", "-o", "name")
	require.NoError(t, err)
	require.Len(t, strings.Fields(releases), 3, "the new version applies no chart again")
	s.run(s.master, s.start(s.bundle("v2", "", "", ""), "--wait")...)

	s.startRollout(s.master, next)
	s.waitImage("next", all...)
	s.waitRecord(roles.KeyFeature, fmt.Sprintf(`"level":%d`, newLevel), s.worker)
	check("raised", "v2", newLevel)
	if newLevel > oldLevel {
		require.Contains(t, s.requireExit(api.ExitRefused, s.master, s.start(old)...), "feature level")
	}

	t.Log("a spare with the baseline joins and catches up")
	spares, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitImage("next", spares...)
	if newLevel > oldLevel {
		require.Contains(t, s.requireExit(api.ExitRefused, spares[0], "muster", "os", "rollback", "--yes"), "feature level")
	}
}

// Old and new laptops reach three masters through an old and a new relay, while the site is old, mixed with either
// version as coordinator, and new. Both laptops use the same files.
func TestLongMixedVersions_LaptopsAndRelaysWorkWithEverySite(t *testing.T) {
	t.Parallel()
	oldBinary, old, _ := baselineImage(t)
	current, versions := buildImage(t, "current", nil), []string{oldBinary, binaries.muster}
	const laptop, oldPort, newPort = "n1", "443", "8443"
	config := newConfig(t)
	config.NoK3s, config.JoinOnly = true, true
	s := startSite(t, 1, config, withImage(old), func(o *siteOptions) {
		for _, binary := range versions {
			o.Binds[filepath.Dir(binary)] = filepath.Dir(binary)
		}
	})
	config = newConfig(t)
	s.runWithStdin(laptop, config.Token, oldBinary, "relay", "allow", "shop")
	export := func(port string) string {
		s.run(laptop, oldBinary, "relay", "add", "r"+port, "switch.lab:"+port)
		return s.run(laptop, oldBinary, "relay", "export", "r"+port)
	}
	oldRelay, _ := s.installRelay(oldBinary, export(oldPort), t.TempDir(), oldPort)
	installation, dir := export(newPort), t.TempDir()
	before, stop := s.installRelay(oldBinary, installation, dir, newPort)
	stop()
	newRelay, _ := s.installRelay(binaries.muster, installation, dir, newPort)
	require.Equal(t, before, newRelay, "an upgraded relay keeps its key")

	config.NoK3s, config.MinimumNodes, config.Masters = true, 3, 2
	config.Relays = []string{oldRelay.Relay, newRelay.Relay}
	require.NoError(t, os.WriteFile(filepath.Join(s.Dir(), "config.yaml"), config.yaml(t), 0o600))
	masters, err := s.Add(t.Context(), 3)
	require.NoError(t, err)
	require.NoError(t, s.Partition(t.Context(), []string{laptop}, masters)) // only the relays connect them
	s.waitImage(baselineVersion, masters...)
	require.NoError(t, s.KillAgent(t.Context(), laptop, unix.SIGKILL))
	id := regexp.MustCompile(`12D3Koo\w+`).FindString(s.run(laptop, oldBinary, "login"))
	s.eventually(formTimeout, "the laptop logs in", func() error {
		file := s.run(masters[0], "muster", "user", "add", id, "--name", "anna", "--role", "admin")
		login := lab.Command{Args: []string{oldBinary, "login", "-", "--name", "shop"}, Stdin: strings.NewReader(file)}
		return s.Run(t.Context(), laptop, login)
	})

	rows, writes := s.rows(), 0
	useLaptop := func(binary string) {
		t.Helper()
		at := func(args ...string) []string { return slices.Concat([]string{binary, "--site", "shop"}, args) }
		for _, name := range masters { // each one answers, and commits through the coordinator
			node := rows[name].Hostname
			s.waitOutput(readyTimeout, rows[name].ID, laptop, at("--node", node, "status", "-o", "json")...)
			writes++
			record := fmt.Sprint("write", writes)
			s.run(laptop, at("--node", node, "site", "dns", "set", record, "192.0.2.1")...)
			s.waitRecord(roles.PrefixDNS+record, "192.0.2.1", masters...)
		}
		for _, command := range []string{"nodes", "logs events", "rollout status", "config status", "user list"} {
			s.run(laptop, at(strings.Fields(command)...)...)
		}
		s.waitOutput(shortTimeout, "3/3", laptop, binary, "fleet", "--all")
	}
	check := func(stage string) {
		t.Helper()
		for relay, otherPort := range map[string]string{"old": newPort, "new": oldPort} {
			rule := []string{"OUTPUT", "-p", "tcp", "--dport", otherPort, "-j", "REJECT"}
			s.run(laptop, append([]string{"iptables", "-A"}, rule...)...)
			for _, binary := range versions {
				t.Logf("site: %s, relay: %s, old laptop: %t", stage, relay, binary == oldBinary)
				useLaptop(binary)
			}
			s.run(laptop, append([]string{"iptables", "-D"}, rule...)...)
		}
	}
	check("old")

	last := s.coordinator()
	first := slices.DeleteFunc(slices.Clone(masters), func(name string) bool { return name == last })
	s.run(last, "muster", "rollout", "pause", rows[last].Hostname)
	s.startRollout(last, current)
	s.waitImage("current", first...)
	require.Equal(t, last, s.coordinator())
	check("mixed, with an old coordinator")

	require.NoError(t, s.Kill(t.Context(), last))
	require.Contains(t, first, s.coordinator())
	require.NoError(t, s.Start(t.Context(), last))
	s.waitImage(baselineVersion, last)
	require.Contains(t, first, s.coordinator())
	check("mixed, with a new coordinator")

	s.run(laptop, binaries.muster, "--site", "shop", "rollout", "resume", rows[last].Hostname)
	s.waitImage("current", masters...)
	check("new")

	s.run(laptop, "iptables", "-A", "OUTPUT", "-p", "tcp", "-j", "REJECT")
	_, err = s.Exec(t.Context(), laptop, "timeout", "5", binaries.muster, "--site", "shop", "nodes")
	require.Error(t, err, "the laptop has a path besides the relays")
}
