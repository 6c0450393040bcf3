package os

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/upgrade"
)

func init() { localQuarantine = machineQuarantine{} }

// machineQuarantine is this machine's list of images that failed on its hardware model.
type machineQuarantine struct{}

// List returns the IDs of the quarantined images. A machine without slots has none.
func (machineQuarantine) List(ctx context.Context) (ids []string, err error) {
	m := machine.Local()
	if _, err := m.Booted(); errors.Is(err, upgrade.ErrNotBooted) {
		return nil, nil
	}
	s, err := m.State(ctx, false)
	for _, q := range s.Quarantined {
		if q.Model == m.Model {
			ids = append(ids, q.ID)
		}
	}
	return ids, cmdutil.OSError(err)
}

// Release removes the image whose digest begins with prefix, and returns its ID, or "" if there is none.
func (q machineQuarantine) Release(ctx context.Context, prefix, reason string) (id string, err error) {
	ids, err := q.List(ctx)
	if err != nil {
		return "", err
	}
	prefix = strings.TrimSuffix(strings.TrimPrefix(prefix, "sha256:"), "…")
	found := slices.DeleteFunc(ids, func(id string) bool { return prefix == "" || !strings.HasPrefix(id, prefix) })
	switch len(found) {
	case 0:
		return "", nil
	case 1:
		return found[0], cmdutil.OSError(machine.Local().Unquarantine(found[0], reason, upgrade.Options{}))
	}
	return "", cmdutil.UsageError(fmt.Errorf("%d quarantined images begin with %q; use a longer prefix", len(found), prefix))
}
