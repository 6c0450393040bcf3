package site

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// Two unused sites formed from one token while isolated. The smaller one merges into the larger, including a machine
// that was off at the time.
func TestSiteMerge_UnusedSitesMergeAutomatically(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	// Both halves of a factory-made site have these users, so they do not count as a manual change.
	config.Extra = map[string]any{"p2p.users": []map[string]string{
		{"name": "anna", "role": "admin", "key": "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"},
	}}
	s := startSite(t, 2, config)
	small := s.names()
	s.waitReady(formTimeout)
	s.waitOutput(shortTimeout, "anna", "n1", "muster", "user", "list")
	mergedSite, before := s.siteID("n1"), s.assignments()
	late := s.others(s.masters()...)
	require.Len(t, late, 1)
	require.NoError(t, s.Kill(t.Context(), small...))
	config.MinimumNodes = 3 // all three are founders: the young site with more founders wins
	require.NoError(t, os.WriteFile(filepath.Join(s.Dir(), "config.yaml"), config.yaml(t), 0o600))
	large, err := s.Add(t.Context(), 3)
	require.NoError(t, err)
	s.waitReady(formTimeout, large...)
	survivingSite := s.siteID(large[0])
	require.NotEqual(t, mergedSite, survivingSite)
	for _, name := range large {
		before[name] = s.assignments()[name]
	}

	require.NoError(t, s.Start(t.Context(), s.others(append(large, late...)...)...))
	s.eventually(formTimeout, "the master of the small site has moved", func() error {
		return s.checkMembership(survivingSite, s.others(late...))
	})
	require.NoError(t, s.Start(t.Context(), late...))
	s.eventually(formTimeout, "and so has who was off", func() error { return s.checkMembership(survivingSite, s.names()) })
	s.waitReady(formTimeout)
	s.requireOneSite(5)
	now := s.assignments()
	for _, name := range large {
		require.Equal(t, before[name], now[name], "who stayed keeps everything")
	}
	for _, name := range small {
		require.Equal(t, before[name].ID, now[name].ID, "who moved is the same node")
	}
	joiner, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitReady(formTimeout, joiner...)
	for _, name := range s.names() {
		s.waitFailedChecks(name)
	}
	require.NotContains(t, s.collectWhy(), "SiteConflict")
}

// checkMembership returns an error unless these nodes belong to the site.
func (s *testSite) checkMembership(site string, names []string) error {
	for _, name := range names {
		status, err := s.status(name)
		if err != nil {
			return err
		}
		if status.Site != site {
			return fmt.Errorf("%s belongs to site %q: %v", name, status.Site, status.Conditions)
		}
	}
	return nil
}

// mergeNodeCount is the total number of machines on both switches.
var mergeNodeCount = func() int {
	if n, err := strconv.Atoi(os.Getenv("MUSTER_SWITCHED")); err == nil {
		return n
	}
	return 20
}()

// Machines boot together on two switches that are connected only after each side has formed a cluster.
func TestReleaseSiteMerge_JoinedSwitchesBecomeOneSite(t *testing.T) {
	for _, c := range []struct {
		name string
		used []int // the halves that run a user's pod
	}{
		{"nobody uses either", nil},
		{"a pod on the first", []int{0}},
		{"a pod on the second", []int{1}},
		{"a pod on both", []int{0, 1}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := newConfig(t)
			config.Masters, config.MinimumNodes = 2, 3
			s := startSite(t, mergeNodeCount, config)
			all := s.names()
			halves := [][]string{all[:mergeNodeCount/2], all[mergeNodeCount/2:]}
			require.NoError(t, s.Kill(t.Context(), all...))
			require.NoError(t, s.Partition(t.Context(), halves...))
			require.NoError(t, s.Start(t.Context(), all...))
			time.Sleep(40 * time.Second) // the time it takes to plug in the cable
			for _, i := range c.used {
				s.runPod(halves[i])
			}
			require.NoError(t, s.Heal(t.Context()))
			joined := time.Now()
			if len(c.used) == 2 {
				s.waitCondition(shortTimeout, halves[0][0], condition.SiteConflict)
				s.waitCondition(shortTimeout, halves[1][0], condition.SiteConflict)
				survivingSite, merging := s.siteID(halves[0][0]), s.masterOf(halves[1])
				require.Contains(t, s.run(merging, "muster", "site", "merge", "--into", survivingSite, "--dry-run"), "Pod default/mine")
				require.Contains(t, s.run(merging, "muster", "site", "merge", "--into", survivingSite, "--yes"), "The merge has started")
				joined = time.Now()
			}
			s.eventually(10*time.Minute, "one site", func() error {
				status, err := s.status(all[0])
				if err != nil {
					return err
				}
				return s.checkMembership(status.Site, all)
			})
			t.Logf("one site %.0f s after the switches were joined", time.Since(joined).Seconds())
			s.waitReady(10 * time.Minute)
			t.Logf("all Ready %.0f s after the switches were joined", time.Since(joined).Seconds())
			if len(c.used) > 0 {
				master := s.masterOf(halves[c.used[0]])
				pods, err := s.kubectlOn(master, "get", "pods")
				require.NoError(t, err)
				require.Contains(t, pods, "mine", "the pod that somebody runs")
			}
		})
	}
}

// runPod starts a pod in these nodes' cluster.
func (s *testSite) runPod(nodes []string) {
	s.t.Helper()
	s.eventually(readyTimeout, "a cluster that takes a pod", func() error {
		master := s.masterOf(nodes)
		if master == "" {
			return fmt.Errorf("no master among %v", nodes)
		}
		pod := `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"mine"},"spec":{"containers":[{"name":"a","image":"a"}]}}`
		file := filepath.Join(s.NodeDir(master), "oem", "pod.json")
		if err := os.WriteFile(file, []byte(pod), 0o600); err != nil {
			return err
		}
		_, err := s.kubectlOn(master, "apply", "-f", "/oem/pod.json")
		return err
	})
}

// kubectlOn runs kubectl against one master's API server, and returns its standard output. With a real K3s, kubectl
// also prints warnings, for example while metrics-server is unavailable.
func (s *testSite) kubectlOn(master string, args ...string) (string, error) {
	var out, errOut bytes.Buffer
	command := lab.Command{
		Args: append([]string{"k3s", "kubectl"}, args...), Env: []string{"KUBECONFIG=/etc/rancher/k3s/k3s.yaml"},
		Stdout: &out, Stderr: &errOut,
	}
	if err := s.Run(s.t.Context(), master, command); err != nil {
		return "", fmt.Errorf("kubectl on %s: %w: %s", master, err, &errOut)
	}
	return out.String(), nil
}

// masterOf returns a master among nodes, or "".
func (s *testSite) masterOf(nodes []string) string {
	s.t.Helper()
	for _, name := range s.masters() {
		if slices.Contains(nodes, name) {
			return name
		}
	}
	return ""
}
