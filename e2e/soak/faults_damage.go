package soak

import (
	"context"
	"errors"
	"os"

	"github.com/muster-edge/muster/e2e/internal/nodefiles"
	"github.com/muster-edge/muster/internal/repair/repairtest"
)

// damageFile boots a machine with one of Muster's files damaged. Nothing lifts that: the machine must repair itself.
func (s *soak) damageFile(context.Context) (faults []fault, _ error) {
	kinds := []repairtest.Fault{repairtest.Emptied, repairtest.Truncated, repairtest.Corrupted, repairtest.Deleted}
	for _, machine := range s.machines() {
		for _, file := range nodefiles.StateFiles(s.NodeDir(machine)) {
			if info, err := os.Stat(nodefiles.Find(s.NodeDir(machine), file)); err != nil || info.Size() == 0 {
				continue // a lock file has nothing to lose
			}
			for _, kind := range kinds {
				faults = append(faults, fault{
					target: machine + "/" + file + "/" + string(kind), blocks: []string{machine}, restartsAgent: true,
					inject: func(ctx context.Context, _ *undoStack) error { return s.bootDamaged(ctx, machine, file, kind) },
				})
			}
		}
	}
	return faults, nil
}

func (s *soak) bootDamaged(ctx context.Context, machine, file string, kind repairtest.Fault) error {
	err := s.Kill(ctx, machine)
	if path := nodefiles.Find(s.NodeDir(machine), file); err == nil && path != "" { // the power cut may have lost it
		err = kind.Damage(path, 0.5, nil)
	}
	return errors.Join(err, s.Start(ctx, machine))
}
