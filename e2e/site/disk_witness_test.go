package site

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/deploy/lab"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/relay/relaytest"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// The lab has no disks to encrypt, so the nodes get only the lock file of an encrypted disk. Their peers cannot tell
// the difference.
func TestDiskUnlock_TwoMastersUseWitnessOnLink(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.NoK3s = 1, true
	s := startSite(t, 2, config, func(o *siteOptions) { o.Config = nil })
	for _, name := range s.names() {
		s.lockDisk(name)
	}
	keys := filepath.Join(t.TempDir(), "disks")
	config.Witness = s.startWitnessOnLink(filepath.Dir(keys), config.Token)
	for _, name := range s.names() {
		config.Hostname = name
		require.NoError(t, s.Configure(t.Context(), name, config.yaml(t)))
	}
	require.NoError(t, s.Restart(t.Context(), s.names()...))
	for _, name := range s.names() {
		s.serveUnlock(name)
	}
	s.waitOutput(readyTimeout, "n2 or the witness on the same link", "n1", "muster", "status")
	s.waitOutput(readyTimeout, "n1 or the witness on the same link", "n2", "muster", "status")
	require.Len(t, listDir(t, keys), 2)

	s.waitFaultTolerance("n1", eitherMayFail) // the witness holds the disks' keys before it votes
	require.NoError(t, s.Kill(t.Context(), "n2"))
	s.eventually(shortTimeout, "n2 to be revoked", func() error {
		_, err := s.Exec(t.Context(), "n1", "muster", "node", "revoke", "n2", "--yes")
		return err
	})
	s.eventually(shortTimeout, "its key to be destroyed", func() error {
		if left := listDir(t, keys); len(left) != 1 {
			return fmt.Errorf("there are %v", left)
		}
		return nil
	})
	s.waitOutput(readyTimeout, "unprotected", "n1", "muster", "status")
	require.Contains(t, s.why("n1"), "stays locked if only this machine is stolen")
}

func TestDiskUnlock_NeedsNoPeerAfterLeavingSite(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	s := startSite(t, 3, config)
	for _, name := range s.names() {
		s.lockDisk(name)
	}
	require.NoError(t, s.Restart(t.Context(), s.names()...))
	for _, name := range s.names() {
		s.serveUnlock(name)
	}
	for _, name := range s.names() {
		s.waitWhy(readyTimeout, name, "on the same link")
	}
	s.waitReady(readyTimeout)
	leaver := s.byRole()["worker"][0]
	s.run(leaver, "muster", "node", "leave", "--yes")
	for _, name := range s.names() {
		s.waitWhy(shortTimeout, name, "unprotected")
	}
}

// lockDisk creates the key and lock of an encrypted disk on a machine without a TPM.
func (s *testSite) lockDisk(name string) {
	s.t.Helper()
	oem, key := filepath.Join(s.NodeDir(name), "oem"), unlock.NewDiskKey()
	_, err := durable.WriteIfChanged(diskcrypt.KeyPath(oem), key, 0o600)
	require.NoError(s.t, err)
	lock := diskcrypt.LockPath(oem)
	require.NoError(s.t, os.MkdirAll(filepath.Dir(lock), 0o700))
	sealer, err := unlock.OpenSealer(filepath.Join(oem, "no-tpm"))
	require.NoError(s.t, err)
	_, err = unlock.Create(lock, sealer, key)
	require.NoError(s.t, err)
}

// serveUnlock does what muster-unlock.service does on a machine.
func (s *testSite) serveUnlock(name string) {
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		// Runs until the node or the test stops.
		_ = s.Run(ctx, name, lab.Command{Args: []string{"muster", "internal", "disk", "answer"}, Stdout: io.Discard, Stderr: io.Discard})
	})
	s.t.Cleanup(func() { cancel(); done.Wait() })
}

// startWitnessOnLink runs a witness for the site of a token on the switch, and returns its spec.
func (s *testSite) startWitnessOnLink(dir, token string) string {
	s.t.Helper()
	address, err := s.SwitchAddr()
	require.NoError(s.t, err)
	installation := relaytest.Installation(s.t, fmt.Sprintf("%s:%d", address, witnessPort), token)
	lines, _ := s.installRelay(binaries.muster, relaytest.Export(s.t, installation), dir, fmt.Sprint(witnessPort))
	return lines.Witness
}

func listDir(t *testing.T, dir string) (names []string) {
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, f := range files {
		names = append(names, f.Name())
	}
	return names
}
