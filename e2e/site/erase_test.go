package site

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/muster-edge/muster/api"
)

// The lab stands in for the recovery system, whose erasure the tests of package upgrade cover.
func TestLongIncident_ClosedShopIsErased(t *testing.T) {
	t.Parallel()
	s := startIncident(t, 3, withoutK3sBinary)
	s.openShop("k3s.enabled: false\np2p.masters: 1\n")
	s.guide("fleet", "Close a shop").finish()
	for _, name := range s.machines {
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
	s.muster(api.ExitUsage, "", "--site", incidentSite, "status")
}
