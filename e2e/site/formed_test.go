package site

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// siteShape describes a site with Kubernetes and otherwise default settings. Two masters have a witness.
type siteShape struct{ nodes, masters int }

var (
	twoMasters            = siteShape{nodes: 2, masters: 2}
	twoMastersAndWorker   = siteShape{nodes: 3, masters: 2}
	threeMasters          = siteShape{nodes: 3, masters: 3}
	threeMastersAndWorker = siteShape{nodes: 4, masters: 3}
)

// mastersSite is a site with several masters, and the configuration of its nodes.
type mastersSite struct {
	*testSite
	config cloudConfig
	// witness is nil unless the site began with two masters.
	witness *servedWitness
}

// startTwoMasters is like [startSite], for a site of two masters and a witness.
func startTwoMasters(t testing.TB, nodes int, config cloudConfig, change ...siteOption) *mastersSite {
	t.Helper()
	config.Masters = 1
	return startMasters(t, nodes, config, t.TempDir(), change...)
}

// startMasters is like [startSite]. Two masters get a witness, which keeps its state in witnessDir.
func startMasters(t testing.TB, nodes int, config cloudConfig, witnessDir string, change ...siteOption) *mastersSite {
	t.Helper()
	if config.Masters != 1 {
		return &mastersSite{testSite: startSite(t, nodes, config, change...), config: config}
	}
	server := openWitness(t, witnessDir, config.Token)
	config.Witness = server.spec.String()
	s := startSite(t, nodes, config, change...)
	return &mastersSite{s, config, s.startWitness(server, witnessPort)}
}

// formSite forms a new site, and waits until it has converged. Scenarios that do not depend on a first boot or on real
// pods should use [startFormed].
func formSite(t testing.TB, shape siteShape, change ...siteOption) *mastersSite {
	t.Helper()
	return shape.start(t, newConfig(t), t.TempDir(), change...)
}

// start starts a site and waits until it has converged. Its witness, if any, keeps its state in witnessDir.
func (shape siteShape) start(t testing.TB, config cloudConfig, witnessDir string, change ...siteOption) *mastersSite {
	t.Helper()
	config.Masters, config.MinimumNodes = shape.masters-1, shape.nodes
	s := startMasters(t, shape.nodes, config, witnessDir, change...)
	if shape.masters == 1 { // it has no etcd
		s.waitReady(readyTimeout)
		return s
	}
	started := time.Now()
	s.waitConverged(readyTimeout, shape.masters, true)
	s.waitFormed(readyTimeout, "n1")
	if shape.masters == 2 {
		s.eventually(readyTimeout, "the tiebreaker votes", s.checkTiebreakerActive)
	}
	t.Logf("the site converged after %s", time.Since(started).Round(time.Second))
	return s
}

// savedSite is a powered-off site that scenarios copy.
type savedSite struct {
	mu     sync.Mutex
	dir    string // empty until the site has been formed
	config cloudConfig
}

// savedSites maps each siteShape to its *savedSite.
var savedSites sync.Map

// startFormed starts a private copy of a site that is formed once per run, and waits until it has converged. To the
// nodes, that is a cold start on another LAN, so what a scenario sees does not depend on whether it runs alone.
//
// A copy converges in about 20 seconds instead of 50, so a shape pays off from its second use in a run. A site without
// Kubernetes forms in seconds, and gains nothing.
func startFormed(t *testing.T, shape siteShape, change ...siteOption) *mastersSite {
	t.Helper()
	entry, _ := savedSites.LoadOrStore(shape, new(savedSite))
	saved := entry.(*savedSite)
	saved.ensureFormed(t, shape)
	witnessDir := t.TempDir()
	out, err := exec.CommandContext(t.Context(), "cp", "--archive", "--no-target-directory", saved.witnessDir(), witnessDir).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return shape.start(t, saved.config, witnessDir, append(change, func(o *siteOptions) { o.Saved = saved.dir })...)
}

func (saved *savedSite) witnessDir() string { return filepath.Join(saved.dir, "witness") }

// ensureFormed forms and saves the site, unless another test has. If that fails, the next test tries again.
func (saved *savedSite) ensureFormed(t *testing.T, shape siteShape) {
	t.Helper()
	queued := time.Now()
	saved.mu.Lock()
	defer saved.mu.Unlock()
	logQueueTime(t, queued)
	if saved.dir != "" {
		return
	}
	dir, err := os.MkdirTemp(sharedDir, "site")
	require.NoError(t, err)
	witnessDir := filepath.Join(dir, "witness")
	require.NoError(t, os.Mkdir(witnessDir, 0o700))
	s := shape.start(t, newConfig(t), witnessDir, withPriority) // other scenarios wait for it
	require.NoError(t, s.Save(t.Context(), dir))
	if s.witness != nil {
		s.witness.stop()
	}
	s.releaseCPU()
	saved.dir, saved.config = dir, s.config
}
