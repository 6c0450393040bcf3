package server

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/k3slab/datastore"
	"github.com/muster-edge/muster/e2e/k3slab/flags"
)

// prepare runs the credentials' part of a server start in dir.
func prepare(t *testing.T, dir string, args ...string) (*server, error) {
	t.Helper()
	config := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(config, nil, 0o600))
	args = append([]string{
		"--config", config, "--data-dir", dir, "--node-ip=127.0.0.1",
		"--write-kubeconfig", filepath.Join(dir, "k3s.yaml"),
	}, args...)
	options, err := flags.Server.Parse(args, func(string) string { return "" }, func(string) {})
	require.NoError(t, err)
	s, err := newServer(options)
	require.NoError(t, err)
	return s, s.prepareCredentials(t.Context())
}

// startDatastore runs an etcd in dir, and returns the flag that selects it and a function that stops it.
func startDatastore(t *testing.T, dir string) (flag string, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	url := "http://" + l.Addr().String()
	require.NoError(t, l.Close())
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- datastore.RunAlone(ctx, dir, url) }()
	stop = sync.OnceFunc(func() { cancel(); require.NoError(t, <-ended) })
	t.Cleanup(stop)
	return "--datastore-endpoint=" + url, stop
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(path...))
	require.NoError(t, err)
	return strings.TrimSpace(string(b))
}

func TestCredentials_WriteTokensAtK3sPaths(t *testing.T) {
	dir := t.TempDir()
	s, err := prepare(t, dir, "--cluster-init", "--token=one", "--agent-token=two", "--write-kubeconfig-mode=0644")
	require.NoError(t, err)
	full := read(t, dir, "server/token")
	require.Equal(t, "K10"+s.credentials.own.CAHash+"::server:one", full)
	require.Equal(t, full, read(t, dir, "server/node-token"))
	require.Equal(t, "K10"+s.credentials.own.CAHash+"::node:two", read(t, dir, "server/agent-token"))
	info, err := os.Stat(filepath.Join(dir, "k3s.yaml"))
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o644), info.Mode().Perm())
}

func TestCredentials_SurviveRestart(t *testing.T) {
	dir := t.TempDir()
	store, _ := startDatastore(t, t.TempDir())
	_, err := prepare(t, dir, store)
	require.NoError(t, err)
	drawn := read(t, dir, "server/token")
	require.Equal(t, drawn, read(t, dir, "server/agent-token"), "without a token of their own agents use the server's")
	for _, args := range [][]string{{store}, {store, "--token=" + drawn}} {
		_, err = prepare(t, dir, args...)
		require.NoError(t, err)
		require.Equal(t, drawn, read(t, dir, "server/token"))
	}
	// A member with data restarts even if its --server is down.
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "server/db/etcd/member/wal"), 0o700))
	_, err = prepare(t, dir, "--token="+drawn, "--server=https://127.0.0.1:1")
	require.NoError(t, err)
	require.Equal(t, drawn, read(t, dir, "server/token"))
}

func TestCredentials_RejectChangedServerToken(t *testing.T) {
	dir := t.TempDir()
	store, _ := startDatastore(t, t.TempDir())
	_, err := prepare(t, dir, store, "--token=one")
	require.NoError(t, err)
	_, err = prepare(t, dir, store, "--token=two")
	require.ErrorIs(t, err, datastore.ErrOtherToken)
}

func TestBootstrap_RestoresTheCAFromTheDatastore(t *testing.T) {
	first, member, etcdDir := t.TempDir(), t.TempDir(), t.TempDir()
	store, stop := startDatastore(t, etcdDir)
	for _, dir := range []string{first, member} {
		_, err := prepare(t, dir, store, "--token=one")
		require.NoError(t, err)
	}
	const caFile = "server/tls/server-ca.crt"
	ca := read(t, first, caFile)
	require.Equal(t, ca, read(t, member, caFile))

	stop()
	require.NoError(t, os.CopyFS(filepath.Join(member, "server/db/etcd"), os.DirFS(etcdDir)))
	require.NoError(t, os.Remove(filepath.Join(member, caFile)))
	_, err := prepare(t, member, "--token=one")
	require.NoError(t, err)
	require.Equal(t, ca, read(t, member, caFile), "an etcd member restores a missing file")

	require.NoError(t, os.RemoveAll(filepath.Join(member, "server/tls")))
	_, err = prepare(t, member, "--token=one")
	require.NoError(t, err)
	require.NotEqual(t, ca, read(t, member, caFile), "without the directory K3s does not read its own etcd")
}

func TestClusterReset_TakesTheRestorePathAsAnObjectWhileS3IsOn(t *testing.T) {
	for override, want := range map[string]string{
		"--debug=false": "failed to download snapshot from S3", "--etcd-s3=false": "no such file",
	} {
		dir := t.TempDir()
		s, err := prepare(t, dir, "--etcd-s3", override, "--cluster-reset", "--cluster-reset-restore-path="+dir+"/absent")
		require.NoError(t, err)
		_, err = s.startEtcd(t.Context(), 36)
		require.ErrorContains(t, err, want)
	}
}

func TestCredentials_JoinRequiresToken(t *testing.T) {
	_, err := prepare(t, t.TempDir(), "--server=https://127.0.0.1:1")
	require.ErrorContains(t, err, "--token is required")
}

func TestCredentials_NewAgentTokenNeedsPasswdRemoved(t *testing.T) {
	dir := t.TempDir()
	store, _ := startDatastore(t, t.TempDir())
	_, err := prepare(t, dir, store, "--token=one", "--agent-token=two")
	require.NoError(t, err)
	passwd, later := filepath.Join(dir, "server/cred/passwd"), time.Now().Add(time.Minute)
	for range 2 {
		s, err := prepare(t, dir, store, "--token=one", "--agent-token=three")
		require.NoError(t, err)
		require.Equal(t, "three", s.credentials.agentPassword)
		require.NoError(t, os.Chtimes(passwd, later, later))
		_, err = prepare(t, dir, store, "--token=one", "--agent-token=three")
		require.ErrorContains(t, err, "cred/passwd newer than datastore")
		require.NoError(t, os.Remove(passwd))
	}
}
