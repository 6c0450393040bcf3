package machine

import (
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade"
)

// Tests replace these.
var (
	upgradeCache   = staging.DefaultCache
	thisMachine    = upgrade.Local
	restartMachine = restart.Restart
)

// slots returns this machine and how it was started. Commands that change slots ask for it before
// anything that takes long.
func slots() (*upgrade.Machine, upgrade.Boot, error) {
	m := thisMachine()
	boot, err := m.Booted()
	return m, boot, cmdutil.OSError(err)
}

func stager(m *upgrade.Machine) staging.Stager {
	return staging.Stager{Machine: m, Cache: upgradeCache}
}
