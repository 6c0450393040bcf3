package admin

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
)

// delayedExit lets goroutines finish before the leak check. goleak waits only half a second, which is too short on a
// busy machine.
type delayedExit struct{ *testing.M }

func (m delayedExit) Run() int {
	code := m.M.Run()
	time.Sleep(2 * time.Second)
	return code
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(delayedExit{m}) }

// newTestCluster returns a Cluster for a node in this role, with api as its API server.
func newTestCluster(t *testing.T, role k3s.Role, api http.Handler) *Cluster {
	t.Helper()
	server := httptest.NewTLSServer(api)
	t.Cleanup(server.Close)
	c := &Cluster{Root: t.TempDir()}
	path := c.Root + k3s.KubeconfigPath(role)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, kubeapitest.Kubeconfig(t, server, "secret"), 0o600))
	return c
}
