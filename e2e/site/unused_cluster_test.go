package site

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/lab"
)

// An automatic site merge freezes the API of the dissolving site, and proceeds only if its cluster is unused. K3s's own
// writes must be neither treated as use nor refused.
func TestLongSiteMerge_TellsK3sFromUsers(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 2
	s := startTwoMasters(t, 2, config) // with several servers, K3s's controllers hold leases
	s.waitReady(readyTimeout)
	s.waitFormed(readyTimeout, "n1")
	s.eventually(readyTimeout, "Helm has installed Traefik", func() error {
		_, err := s.kubectl("get", "--namespace=kube-system", "secret/sh.helm.release.v1.traefik.v1")
		return err
	})
	cluster := s.adminClient("n1")

	t.Run("a new cluster is unused", func(t *testing.T) {
		resources, err := cluster.UserResources(t.Context())
		require.NoError(t, err)
		require.Empty(t, resources)
		privileged, err := cluster.ClusterAdminBindings(t.Context())
		require.NoError(t, err)
		require.Empty(t, privileged)
	})

	require.NoError(t, cluster.SetWriteFreeze(t.Context(), true))
	s.eventually(shortTimeout, "the API refuses users", func() error {
		_, err := s.kubectlOn("n1", "create", "configmap", "mine", "--dry-run=server")
		if err == nil {
			return errors.New("the write was accepted")
		}
		return nil
	})
	// An API server may accept one more lease renewal before it sees the admission policy, but the lease is renewed
	// again every 2 s.
	renewals := map[string]bool{}
	s.eventually(shortTimeout, "the cloud controller keeps renewing its lease", func() error {
		renewed, err := s.kubectl("get", "--namespace=kube-system", "lease/k3s-cloud-controller-manager",
			"--output=jsonpath={.spec.renewTime}")
		if err != nil {
			return err
		}
		if renewals[renewed] = true; len(renewals) < 4 {
			return errors.New("last renewed at " + renewed)
		}
		return nil
	})
}

// adminClient returns Muster's administrative client for the API server of a master, through a local port.
func (s *testSite) adminClient(master string) *admin.Cluster {
	s.t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(s.t, err)
	var forwarding sync.WaitGroup
	s.t.Cleanup(func() {
		require.NoError(s.t, listener.Close())
		forwarding.Wait()
	})
	const forward = `exec 3<>/dev/tcp/127.0.0.1/6443; cat <&3 & cat >&3; kill $!`
	forwarding.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			forwarding.Go(func() {
				defer conn.Close()
				command := lab.Command{Args: []string{"bash", "-c", forward}, Stdin: conn, Stdout: conn}
				_ = s.Run(s.t.Context(), master, command) // the client reports a failure
			})
		}
	})
	cluster := &admin.Cluster{Root: s.t.TempDir()}
	path := k3s.KubeconfigPath(k3s.Server)
	kubeconfig := strings.ReplaceAll(s.run(master, "cat", path), "127.0.0.1:6443", listener.Addr().String())
	require.NoError(s.t, os.MkdirAll(filepath.Dir(cluster.Root+path), 0o700))
	require.NoError(s.t, os.WriteFile(cluster.Root+path, []byte(kubeconfig), 0o600))
	return cluster
}
