// Package machine holds what is shared by the commands that act on their own machine: its slots, configuration,
// reboots and background tasks. It needs Linux.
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
	// ImageCache is the directory of downloaded images.
	ImageCache = filepath.Join(node.DefaultStateDir, "images")
	// Local returns this machine.
	Local = upgrade.Local
	// Reboot reboots this machine at once.
	Reboot = restart.RebootMachine
)

// Booted returns this machine and its boot report. Commands that change slots call it before any slow work.
func Booted() (*upgrade.Machine, upgrade.Boot, error) {
	m := Local()
	boot, err := m.Booted()
	return m, boot, cmdutil.OSError(err)
}

// NewStager returns a stager for m that uses the agent's cache, keys and peers.
func NewStager(m *upgrade.Machine) staging.Stager {
	return staging.Stager{
		Machine: m, Config: cmdutil.ConfigSources(nil), Cache: ImageCache,
		Bundles:    store.Store{Dir: filepath.Join(filepath.Dir(ImageCache), store.DirName)},
		SiteKeys:   filepath.Join(node.DefaultStateDir, staging.SiteKeysFile),
		PeerSocket: filepath.Join(node.DefaultRunDir, imageshare.SocketName),
	}
}
