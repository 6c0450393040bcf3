package scenario

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// siteShape describes a site with Kubernetes and otherwise default settings.
type siteShape struct {
	nodes, masters int
	hasWitness     bool
}

var (
	threeMasters          = siteShape{nodes: 3, masters: 3}
	threeMastersAndWorker = siteShape{nodes: 4, masters: 3}
)

func twoMasters(hasWitness bool) siteShape {
	return siteShape{nodes: 2, masters: 2, hasWitness: hasWitness}
}

// mastersSite is a site with several masters, and the configuration of its nodes.
type mastersSite struct {
	*testSite
	config cloudConfig
}

// formSite forms a new site, and waits until it has converged. Scenarios that do not depend on a first boot or on real
// pods should use [startFormed].
func formSite(t testing.TB, shape siteShape, change ...siteOption) *mastersSite {
	t.Helper()
	s, _ := shape.start(t, newConfig(t), t.TempDir(), change...)
	return s
}

// start starts a site and waits until it has converged. Its witness, if any, keeps its state in witnessDir and runs
// until the test ends or stopWitness is called.
func (shape siteShape) start(
	t testing.TB, config cloudConfig, witnessDir string, change ...siteOption,
) (s *mastersSite, stopWitness func()) {
	t.Helper()
	config.Masters, config.MinimumNodes = shape.masters-1, shape.nodes
	var server testWitness
	if shape.hasWitness {
		server = openWitness(t, witnessDir, config.Token)
		config.Witness = server.spec.String()
	}
	s, stopWitness = &mastersSite{startSite(t, shape.nodes, config, change...), config}, func() {}
	if shape.hasWitness {
		_, stopWitness = s.serveWitness(server, witnessPort)
	}
	if shape.masters == 1 { // it has no etcd
		s.waitReady(readyTimeout)
		return s, stopWitness
	}
	started := time.Now()
	s.waitConverged(readyTimeout, shape.masters, true)
	s.waitFormed(readyTimeout, "n1")
	if shape.masters == 2 {
		s.eventually(readyTimeout, "the tiebreaker votes", s.checkTiebreakerActive)
	}
	t.Logf("the site converged after %s", time.Since(started).Round(time.Second))
	return s, stopWitness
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
func startFormed(t *testing.T, shape siteShape, change ...siteOption) *mastersSite {
	t.Helper()
	entry, _ := savedSites.LoadOrStore(shape, new(savedSite))
	saved := entry.(*savedSite)
	saved.ensureFormed(t, shape)
	witnessDir := t.TempDir()
	out, err := exec.CommandContext(t.Context(), "cp", "--archive", "--no-target-directory", saved.witnessDir(), witnessDir).CombinedOutput()
	require.NoError(t, err, "%s", out)
	s, _ := shape.start(t, saved.config, witnessDir, append(change, func(o *siteOptions) { o.Saved = saved.dir })...)
	return s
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
	s, stopWitness := shape.start(t, newConfig(t), witnessDir, withPriority) // other scenarios wait for it
	require.NoError(t, s.Save(t.Context(), dir))
	stopWitness()
	s.releaseCPU()
	saved.dir, saved.config = dir, s.config
}
