package cmdutil

import (
	"context"
	"errors"
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/config"
)

// ServiceFlags holds the flags shared by long-running commands.
type ServiceFlags struct {
	// Files replace the machine's own configuration.
	Files     []string
	logFormat string
}

// Add adds the flags to c, and --state-dir with the default dir.
func (s *ServiceFlags) Add(c *cobra.Command, stateDir *string, dir, purpose string) {
	c.Flags().StringArrayVar(&s.Files, "config", nil,
		"read this cloud-config instead of the machine's own (repeatable)")
	c.Flags().StringVar(stateDir, "state-dir", dir, purpose)
	c.Flags().StringVar(&s.logFormat, "log-format", "text", "log format: text or json")
}

// Load loads the configuration, creates the logger and logs the configuration's warnings.
func (s *ServiceFlags) Load(ctx context.Context) (*config.Config, []string, *slog.Logger, error) {
	src := ConfigSources(s.Files)
	src.Trust = config.InstallCACerts
	cfg, found, err := config.Load(ctx, src)
	if invalid, ok := errors.AsType[*config.InvalidError](err); ok && invalid.Remote {
		return nil, nil, nil, err // not a usage error: the next start may fetch a valid one
	}
	if err != nil {
		return nil, nil, nil, WrapInvalid(err)
	}
	log, err := NewLogger(s.logFormat, cfg.P2P.LogLevel)
	if err != nil {
		return nil, nil, nil, err
	}
	var warnings []string
	for _, w := range found {
		log.Warn("configuration has a warning", "warning", w.String())
		warnings = append(warnings, w.String())
	}
	return cfg, warnings, log, nil
}
