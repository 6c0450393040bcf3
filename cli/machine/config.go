package machine

import (
	"context"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node"
)

// NewConfigGuard returns the guard of the files in /oem. files replace the machine's configuration, as with --config.
func NewConfigGuard(store *trial.Store, stateDir string, files []string) trial.Guard {
	load := func(ctx context.Context, overlay map[string][]byte) (*config.Config, error) {
		src := cmdutil.ConfigSources(files)
		src.Fetcher, src.Overlay = nil, overlay
		cfg, _, err := config.Load(ctx, src)
		return cfg, err
	}
	return trial.Guard{Dir: OEMDir, StateDir: stateDir, Store: store, Load: load}
}

// ImageConfigDir holds the image's own stages, which have the lowest precedence.
const ImageConfigDir = "/system/oem"

// NewConfigStore returns the store for this machine's configuration.
func NewConfigStore(c *cobra.Command) *trial.Store {
	dir := trial.Dir
	if hostos.Local().IsJoined() { // it has no /oem, and removing the package must remove all state
		dir = filepath.Join(node.DefaultStateDir, "configuration")
	}
	return trial.New(dir, cmdutil.RunDir(c), host.Uptime)
}

// StageSources returns the machine's configuration sources plus those of its image.
func StageSources(files []string) config.Sources {
	s := cmdutil.ConfigSources(files)
	if len(files) > 0 {
		return s
	}
	s.Dirs = append([]string{ImageConfigDir}, s.Dirs...)
	s.Trust = config.InstallCACerts
	if _, err := os.Stat(s.Cmdline); err != nil {
		s.Cmdline = "" // a chroot may have no /proc
	}
	return s
}

// OEMDir is where COS_OEM is mounted.
const OEMDir = "/oem"
