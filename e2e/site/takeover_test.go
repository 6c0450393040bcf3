package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
)

// All masters get a new OS under continuous writes to Kubernetes, keeping only the data that `muster deploy takeover`
// preserves. e2e/os covers the rest of a takeover.
func TestLongTakeover_RollingTakeoverKeepsMasters(t *testing.T) {
	t.Parallel()
	s := formSite(t, threeMasters, withRealPods) // a takeover deletes the state of containerd and the kubelet
	before, members := s.waitConverged(readyTimeout, 3, true), s.etcdMemberIDs("n1")
	w := s.startWriter(s.names()...)
	for _, name := range s.names() {
		s.stubReboot(name)
		s.run(name, "muster", "node", "reboot")
	}
	for range s.names() {
		var leaseHolder string
		s.eventually(replaceTimeout, "one of them holds the restart lease", func() error {
			leaseHolder = ""
			for _, name := range s.names() {
				if _, err := os.Stat(filepath.Join(s.NodeDir(name), "usr-local", "asked")); err == nil {
					leaseHolder += name
				}
			}
			if leaseHolder == "" {
				return errors.New("nobody restarts")
			}
			return nil
		})
		require.Contains(t, s.names(), leaseHolder, "one after another")
		t.Logf("%s holds the restart lease", leaseHolder)
		require.NoError(t, s.Kill(t.Context(), leaseHolder))
		require.NoError(t, simulateTakeover(s.NodeDir(leaseHolder)))
		require.NoError(t, s.Start(t.Context(), leaseHolder))
	}
	require.Equal(t, before, s.waitConverged(replaceTimeout, 3, true))
	require.Equal(t, members, s.etcdMemberIDs("n1"))
	s.waitKubeReady(readyTimeout)
	w.requireNoLostWrites(s.names()...)
}

// simulateTakeover deletes the K3s state that a takeover does not preserve.
func simulateTakeover(dir string) error {
	for subdir, prefix := range map[string]string{
		"etc-rancher": "/etc/rancher/", "var-lib-rancher": "/var/lib/rancher/", "var-lib-kubelet": "/var/lib/kubelet/",
	} {
		current := filepath.Join(dir, subdir)
		old := current + ".old"
		err := os.Rename(current, old)
		if err == nil {
			err = os.Mkdir(current, 0o755)
		}
		for _, path := range k3s.ClusterData() {
			kept, ok := strings.CutPrefix(path, prefix)
			if !ok {
				continue
			}
			err = errors.Join(err, os.MkdirAll(filepath.Dir(filepath.Join(current, kept)), 0o755))
			err = errors.Join(err, os.Rename(filepath.Join(old, kept), filepath.Join(current, kept)))
		}
		if err = errors.Join(err, os.RemoveAll(old)); err != nil {
			return fmt.Errorf("take %s over: %w", dir, err)
		}
	}
	return os.RemoveAll(filepath.Join(dir, "usr-local", "asked"))
}
