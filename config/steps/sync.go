package steps

import (
	"context"
	"errors"

	"github.com/muster-edge/muster/config/stagespec"
)

// Sync applies the parts of the boot stages that need no reboot: the files of K3s, users and SSH keys. It removes those
// that have left the configuration.
func (r Runner) Sync(ctx context.Context, s stagespec.Stages) error {
	j, err := r.openJournal(s)
	if err != nil {
		return err
	}
	return errors.Join(r.syncK3sFiles(ctx, j), r.syncLogins(ctx, j, s))
}
