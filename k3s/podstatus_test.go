package k3s

import (
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/k3s/kubeapi/kubeapitest"
	"github.com/muster-edge/muster/k3s/upstream"
)

func TestHasReportedPods_IgnoresStatusFromBeforeTheBoot(t *testing.T) {
	server := httptest.NewTLSServer(serve(`{"items": [{"status": {"containerStatuses": [
		{"containerID": "containerd://till", "ready": true}, {"containerID": "containerd://crashed"}]}}]}`))
	defer server.Close()
	m := newMachine(t)
	m.write(upstream.KubeletKubeconfig, string(kubeapitest.Kubeconfig(t, server, testServerToken)))
	client, err := kubeapi.Open(m.path(upstream.KubeletKubeconfig), time.Minute)
	require.NoError(t, err)
	defer client.Close()
	m.write(upstream.ContainerdStateDir+"/containerd.sock", "")
	require.False(t, hasReportedPods(t.Context(), m.root, client, "n1"))
	m.write(upstream.ContainerdTaskDir+"/till/init.pid", "7")
	require.True(t, hasReportedPods(t.Context(), m.root, client, "n1"))
}
