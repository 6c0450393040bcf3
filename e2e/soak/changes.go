package soak

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/deploy/lab"
	"github.com/muster-edge/muster/internal/process"
)

// change returns the only fault of a kind that has no target, and nothing to lift.
func change(apply step) []fault {
	return []fault{{inject: func(ctx context.Context, _ *undoStack) error { return apply(ctx) }}}
}

func (s *soak) idle(context.Context) ([]fault, error) {
	return change(func(ctx context.Context) error { return process.Sleep(ctx, time.Minute) }), nil
}

func (s *soak) rotateToken(context.Context) ([]fault, error) {
	return change(func(ctx context.Context) error { return s.administer(ctx, "token", "rotate", "--yes") }), nil
}

// admitSpare lets one more machine join, and returns its configuration.
func (s *soak) admitSpare(ctx context.Context) ([]byte, error) {
	return s.laptop(ctx, "fleet", "cloud-config", siteName, "--admit", "1h")
}

func (s *soak) addWorker(context.Context) ([]fault, error) {
	if len(s.machines()) == maxMachines {
		return nil, nil
	}
	return change(func(ctx context.Context) error {
		config, err := s.admitSpare(ctx)
		if err != nil {
			return err
		}
		if err := s.installMachine(ctx, config); err != nil {
			return err
		}
		added := s.installed[len(s.installed)-1]
		return poll(ctx, changeTimeout, func(ctx context.Context) error { return s.acceptSpare(ctx, added) })
	}), nil
}

// onExpendableNodes returns a fault for each master, or each worker, that has no volume.
func (s *soak) onExpendableNodes(
	ctx context.Context, isMaster bool, inject func(context.Context, lab.NodeStatus, *undoStack) error,
) (faults []fault, err error) {
	holders, err := s.kubectl(ctx, "get", "persistentvolumes", "-o", "jsonpath={..nodeAffinity..values[*]}")
	if err != nil {
		return nil, err
	}
	rows, err := s.Status(ctx)
	for _, row := range rows {
		if row.Role.IsMaster() == isMaster && !slices.Contains(strings.Fields(holders), row.Hostname) {
			faults = append(faults, fault{
				target: row.Name, blocks: []string{row.Name}, restartsAgent: true,
				inject: func(ctx context.Context, lift *undoStack) error { return inject(ctx, row, lift) },
			})
		}
	}
	return faults, err
}

func (s *soak) replaceMaster(ctx context.Context) ([]fault, error) {
	return s.onExpendableNodes(ctx, true, func(ctx context.Context, node lab.NodeStatus, lift *undoStack) error {
		lift.push(s.startAll)
		if err := s.Kill(ctx, node.Name); err != nil {
			return err
		}
		return s.administer(ctx, "node", "replace", node.ID, "--yes")
	})
}

func (s *soak) wipeWorker(ctx context.Context) ([]fault, error) {
	return s.onExpendableNodes(ctx, false, func(ctx context.Context, node lab.NodeStatus, lift *undoStack) error {
		lift.push(func(ctx context.Context) error { return s.reinstall(ctx, node.Name) })
		lift.push(func(ctx context.Context) error { return s.administer(ctx, "node", "remove", node.ID, "--yes") })
		return s.Wipe(ctx, node.Name)
	})
}

func (s *soak) revokeWorker(ctx context.Context) ([]fault, error) {
	return s.onExpendableNodes(ctx, false, func(ctx context.Context, node lab.NodeStatus, lift *undoStack) error {
		lift.push(func(ctx context.Context) error { return s.reinstall(ctx, node.Name) })
		return s.administer(ctx, "node", "revoke", node.ID, "--reason", "soak", "--yes")
	})
}

// reinstall wipes a machine, and has it join as a new node.
func (s *soak) reinstall(ctx context.Context, machine string) error {
	s.identities.Delete(machine)
	config, err := s.admitSpare(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(s.Wipe(ctx, machine), s.Configure(ctx, machine, config)); err != nil {
		return err
	}
	if err := s.Start(ctx, machine); err != nil {
		return err
	}
	return poll(ctx, changeTimeout, func(ctx context.Context) error { return s.acceptSpare(ctx, machine) })
}

// acceptSpare fails unless the machine has joined, and the laptop pins it.
func (s *soak) acceptSpare(ctx context.Context, machine string) error {
	out, err := s.Exec(ctx, machine, "muster", "status", "-o", "json")
	var status struct{ ID string }
	if parseErr := json.Unmarshal([]byte(out), &status); parseErr != nil {
		return cmp.Or(err, parseErr)
	}
	if _, err := s.laptop(ctx, "fleet", "accept", siteName, "--yes"); err != nil {
		return err
	}
	return s.query(ctx, &status, "--site", siteName, "--node", status.ID, "status")
}
