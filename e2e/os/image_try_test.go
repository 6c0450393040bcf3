package os_test

import (
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLongImageTry_ReportsHealthCheckResult(t *testing.T) {
	parallel(t)
	out, code := tryImage(t, bareSystem.push(t, "v2"))
	require.Zero(t, code)
	require.Regexp(t, `\nhealth check passed after .*: v2 \(sha256:[0-9a-f]{12}\), booted with .*: The node is healthy in its role\.\n$`, out)

	out, code = tryImage(t, bareSystem.push(t, "v2-agent-dead", "agent-dead"))
	require.Equal(t, 1, code)
	require.Regexp(t, `\nmuster: the boot test failed after .*: the agent is not running`, out)
}

// tryImage runs `muster image try` on a single node without Kubernetes.
func tryImage(t *testing.T, image pushedImage) (output string, code int) {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	registry := httptest.NewServer(testRegistry.handler)
	defer registry.Close()
	cmd := exec.CommandContext(t.Context(), muster, "image", "try", image.refAt(registry.Listener.Addr().String()),
		"--insecure", "--config", "-", "--timeout", "1h")
	cmd.Stdin = strings.NewReader(siteConfig(t, 1, false))
	out, _ := cmd.CombinedOutput() // the caller checks the exit code
	t.Logf("%s", out)
	return string(out), cmd.ProcessState.ExitCode()
}
