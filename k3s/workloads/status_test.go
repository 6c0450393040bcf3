package workloads

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPod_HasNoLastExitAfterPowerCut(t *testing.T) {
	exit := func(reason string, code int) string {
		return fmt.Sprintf(`{"restartCount": 1, "lastState": {"terminated": {"reason": %q, "exitCode": %d}}}`, reason, code)
	}
	for name, c := range map[string]struct{ init, main, want string }{
		"power cut":            {exit("Completed", 0), exit("Unknown", 255), ""},
		"container is gone":    {"", exit("ContainerStatusUnknown", 137), ""},
		"crash":                {exit("Completed", 0), exit("Error", 1), "Error with code 1"},
		"init container fails": {exit("Error", 2), exit("Unknown", 255), "Error with code 2"},
		"server exits":         {"", exit("Completed", 0), "Completed with code 0"},
	} {
		live, err := decodeLive(fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "till"},
			"status": {"initContainerStatuses": [%s], "containerStatuses": [%s]}}`, c.init, c.main))
		require.NoError(t, err)
		require.Equal(t, c.want, live.pod("").LastExit, name)
	}
}

func TestPod_NamesTheInitContainerThatItWaitsFor(t *testing.T) {
	live, err := decodeLive([]byte(`{"apiVersion": "v1", "kind": "Pod", "status": {"initContainerStatuses": [
		{"name": "sidecar", "ready": true, "state": {"running": {}}},
		{"name": "restore", "state": {"running": {}}},
		{"name": "migrate", "state": {"waiting": {"reason": "PodInitializing"}}}]}}`))
	require.NoError(t, err)
	require.Contains(t, live.pod("").NotReady, "restore")
}
