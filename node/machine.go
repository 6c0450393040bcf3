package node

import (
	"context"
	"errors"

	"github.com/muster-edge/muster/node/controller/restart"
)

// machine is the real machine, unless [Options.Reboot] replaces its reboots.
type machine struct {
	restart.Systemd
	agent *Agent
}

func (m machine) Reboot(ctx context.Context) error { return m.agent.reboot(ctx) }

func (m machine) ForceReboot() error {
	if m.agent.opts.Reboot != nil {
		return errors.ErrUnsupported
	}
	return m.Systemd.ForceReboot()
}

// RunRestartHook implements [restart.Host].
func (m machine) RunRestartHook(ctx context.Context) error { return m.agent.stages.beforeRestart(ctx) }
