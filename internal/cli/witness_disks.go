//go:build linux

package cli

import (
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/upgrade/unlock"
)

func init() {
	diskHelper = func(dir string) (witness.Disks, error) { return unlock.OpenHelper(dir) }
}
