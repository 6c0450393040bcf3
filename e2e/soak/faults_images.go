package soak

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// unpackTimeout bounds the wait for the application, which need not have a pod on every machine.
const unpackTimeout = 3 * time.Minute

// cutAfterUnpack makes a machine unpack its images again, and cuts its power as soon as the application runs there.
func (s *soak) cutAfterUnpack(context.Context) ([]fault, error) {
	return s.onEachMachine(turnsOff, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(s.startAll)
		if err := s.Kill(ctx, machine); err != nil {
			return err
		}
		containerd := filepath.Join(s.NodeDir(machine), "var-lib-rancher/k3s/agent/containerd")
		if err := errors.Join(os.RemoveAll(containerd), s.Start(ctx, machine)); err != nil {
			return err
		}
		isShop := func(p program) bool { return p.machine == machine && p.isApplication() }
		err := poll(ctx, unpackTimeout, func(ctx context.Context) error {
			programs, err := s.programs(ctx)
			if err == nil && !slices.ContainsFunc(programs, isShop) {
				return errors.New("the application does not run")
			}
			return err
		})
		if err != nil && !errors.Is(err, errTimeout) {
			return err
		}
		return s.Kill(ctx, machine)
	}), nil
}
