package machine

import (
	"path/filepath"

	"github.com/muster-edge/muster/bundle/store"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade"
)

// Tests replace these.
var (
	upgradeCache   = filepath.Join(node.DefaultStateDir, "images")
	localMachine   = upgrade.Local
	restartMachine = restart.RebootMachine
)

// bootedMachine returns this machine and its boot report. Commands that change slots call it before any slow work.
func bootedMachine() (*upgrade.Machine, upgrade.Boot, error) {
	m := localMachine()
	boot, err := m.Booted()
	return m, boot, cmdutil.OSError(err)
}

func newStager(m *upgrade.Machine) staging.Stager {
	return staging.Stager{
		Machine: m, Config: cmdutil.ConfigSources(nil), Cache: upgradeCache,
		Bundles:    store.Store{Dir: filepath.Join(filepath.Dir(upgradeCache), store.DirName)},
		SiteKeys:   filepath.Join(node.DefaultStateDir, staging.SiteKeysFile),
		PeerSocket: filepath.Join(node.DefaultRunDir, imageshare.SocketName),
	}
}
