package os_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// The first machine installs two others with its own image, without a netboot server or registry. Needs 6 GiB of memory.
func TestPeerInstall_InstallsTwoMachines(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 3)
	const others = 2
	network := newNetwork(t)
	first := startFormed(t, vm.Options{Name: testName(t) + "-first", Network: network})
	first.waitDHCP()
	// The others are emulated too, including during installation.
	first.sh(`sed -i 's/^install:$/&\n  grub_options: {extra_cmdline: "` + emulatedCmdline + `"}/' /oem/90_custom.yaml`)
	output := func() string { return first.sh("cat /run/open.log") }
	first.sh(fmt.Sprintf("(muster site open --max %d --for 2h --yes; echo exit code $?) >/run/open.log 2>&1 &", others))
	first.eventually(upgradeTimeout, "the site to be open", func() bool {
		require.NotContains(t, output(), "exit code")
		return strings.Contains(output(), "power them on")
	})
	ctx, cancel := context.WithTimeout(t.Context(), shellTimeout)
	defer cancel()
	_, err := first.WaitFor(ctx, regexp.MustCompile(fmt.Sprintf(`serving v1 .* to at most %d machines until \d\d:\d\d:\d\d`, others)))
	require.NoError(t, err, "its console says so")

	var machines []*machine
	for i := range others {
		// The live system needs memory for its image.
		machines = append(machines, startMachine(t, vm.Options{
			Name: fmt.Sprintf("%s-%d", testName(t), i+2), Disk: emptyDisk(t), Network: network, MemoryMiB: 2048,
			BootOrder: "cn",
		}))
	}
	first.eventually(others*(installTimeout+readyTimeout), "the others to join", func() bool {
		return strings.Contains(output(), "exit code")
	})
	t.Log(output())
	require.Contains(t, output(), "exit code 0")
	require.Contains(t, output(), "enrolment is closed")
	for _, m := range machines {
		m.waitReady()
		require.Equal(t, first.status().Site, m.status().Site)
		require.Equal(t, first.state().Slots["active"].Digest, m.state().Slots["active"].Digest)
	}
	require.Equal(t, "enrolment was not open on this node", first.sh("muster site close"))
}
