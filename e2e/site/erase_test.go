package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/systemtest"
)

// The lab stands in for the recovery system, whose erasure the tests of package upgrade cover.
func TestLongSitesRemove_BootsEveryMachineToEraseIt(t *testing.T) {
	t.Parallel()
	systemtest.Needs(t, "ssh")
	s := startRemoteShop(t, 3, false)
	s.muster(api.ExitOK, "", "fleet remove shop --erase --yes --confirm shop")
	for _, name := range s.names() {
		s.eventually(shortTimeout, name+" is erased and powered off", func() error {
			for _, dir := range []string{"oem", "etc-rancher", "var-lib-rancher"} {
				if left, err := os.ReadDir(filepath.Join(s.NodeDir(name), dir)); err != nil || len(left) > 0 {
					return errors.Join(err, fmt.Errorf("%s has %v", dir, left))
				}
			}
			if _, err := s.Exec(t.Context(), name, "true"); err == nil {
				return errors.New("it is running")
			}
			return nil
		})
	}
	s.muster(api.ExitUsage, "", "--site shop status")
}
