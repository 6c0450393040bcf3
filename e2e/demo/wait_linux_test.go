package demo

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/testcache"
)

// withVirtualTime loads hack/demo-wait.sh. Once unset, SECONDS is an ordinary variable.
const withVirtualTime = `set -euo pipefail
unset SECONDS
SECONDS=0 timeout=300 log=/dev/null
sleep() { SECONDS=$((SECONDS + $1)); }
after_an_hour() { [ $SECONDS -ge 3600 ]; }
. ../../hack/demo-wait.sh
`

func TestDemo_WaitsWhileNodesMakeProgress(t *testing.T) {
	testcache.DependOn(t, "../../hack/demo-wait.sh")
	const poll = "wait_for K3s after_an_hour"
	for name, c := range map[string]struct {
		progress, wait string
		succeeds       bool
	}{
		"slow":             {"echo n1 ready; echo n2 $((SECONDS / 250))", poll, true},
		"stuck":            {"echo n1 starting", poll, false},
		"crash loop":       {"echo n1 $((SECONDS / 20 % 3))", poll, false},
		"no status":        {"false", poll, false},
		"command succeeds": {"echo $SECONDS", "echo input | wait_for_exit K3s grep input", true},
		"command fails":    {"echo $SECONDS", "wait_for_exit K3s false", false},
		"command hangs":    {"echo n1 starting", "wait_for_exit K3s env sleep 600", false},
	} {
		t.Run(name, func(t *testing.T) {
			script := withVirtualTime + "print_progress() { " + c.progress + "; }\n" + c.wait
			out, err := exec.CommandContext(t.Context(), "bash", "-c", script).CombinedOutput()
			require.Equal(t, c.succeeds, err == nil, "%v: %s", err, out)
		})
	}
}
