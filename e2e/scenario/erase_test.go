package scenario

import (
	"testing"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/systemtest"
)

// A lab has no recovery system, so the tests of package upgrade continue from the boot for the reset.
func TestLongSitesRemove_BootsEveryMachineToEraseIt(t *testing.T) {
	t.Parallel()
	systemtest.Needs(t, "ssh")
	s := startRemoteShop(t, 3, false)
	s.muster(api.ExitOK, "", "fleet remove shop --erase --yes --confirm shop")
	for _, name := range s.names() {
		s.waitOutput(shortTimeout, `"reset":true`, name, "cat", "/run/muster/boot.json", "/oem/muster-disk/erase")
	}
	s.muster(api.ExitUsage, "", "--site shop status")
}
