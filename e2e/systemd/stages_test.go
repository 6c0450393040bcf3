package systemd

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// A configuration's trial must not pass before its network stage has run.
func TestNetworkStage_IsPendingUntilItHasRun(t *testing.T) {
	const stage = "cos-setup-network.service"
	c := boot(t)
	copySelf(t, filepath.Join(c.shared, "is-network-stage-pending"))
	isPending := func() bool { return c.run("/shared/is-network-stage-pending") == "true" }
	isPendingWithoutAnswer := func() bool { return c.run("env", "PATH=/nowhere", "/shared/is-network-stage-pending") == "true" }
	require.False(t, isPending(), "a machine with the package has no such unit")
	require.False(t, isPendingWithoutAnswer())

	unit, err := os.ReadFile("../../deploy/systemd/" + stage)
	require.NoError(t, err)
	for name, text := range map[string]string{
		stage: string(unit) + "[Service]\nExecStart=\nExecStart=sh -c 'until [ -e /run/stage-done ]; do sleep 0.1; done'\n",
		"slow-network.service": "[Unit]\nBefore=network-online.target\n" +
			"[Service]\nType=oneshot\nExecStart=sh -c 'until [ -e /run/online ]; do sleep 0.1; done'\n",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(c.shared, name), []byte(text), 0o644))
	}
	c.run("sh", "-euc", `cp /shared/*.service /usr/lib/systemd/system
		systemctl mask --runtime systemd-networkd-wait-online.service
		systemctl stop network-online.target
		systemctl start --no-block slow-network.service
		systemctl start --no-block `+stage)
	require.Equal(t, "inactive", c.unitProperty(stage, "ActiveState"))
	require.True(t, isPending(), "the stage waits for the network")

	c.run("touch", "/run/online")
	c.waitState(stage, "activating")
	require.True(t, isPending(), "the stage is running")

	c.run("touch", "/run/stage-done")
	c.waitState(stage, "active")
	require.False(t, isPending())
	require.True(t, isPendingWithoutAnswer(), "no answer is no permission")
}
