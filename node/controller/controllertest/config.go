package controllertest

import (
	"context"

	"github.com/muster-edge/muster/config"
)

// ConfigDir is a [trial.Node] that loads its configuration from a directory, and accepts every document.
type ConfigDir string

// Load implements [trial.Node].
func (d ConfigDir) Load(ctx context.Context, overlay map[string][]byte) (*config.Config, error) {
	c, _, err := config.Load(ctx, config.Sources{Dirs: []string{string(d)}, Overlay: overlay})
	return c, err
}

// Preflight implements [trial.Node].
func (ConfigDir) Preflight(context.Context, *config.Config, bool) error { return nil }
