package upgrade

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// As in most containers, the process is root without CAP_SYS_ADMIN.
func TestCheckMountSupport_FailsWithoutCapability(t *testing.T) {
	systemtest.Needs(t, "root")
	const mark = "MUSTER_MAY_NOT_MOUNT"
	if os.Getenv(mark) != "" {
		require.ErrorIs(t, CheckMountSupport(t.Context()), ErrNoMounts)
		return
	}
	require.NoError(t, CheckMountSupport(t.Context()))
	again := exec.Command("setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin", os.Args[0],
		"-test.run=^"+t.Name()+"$")
	again.Env = append(os.Environ(), mark+"=1")
	out, err := again.CombinedOutput()
	require.NoError(t, err, "%s", out)
}
