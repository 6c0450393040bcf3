package soak

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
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

// member is a node, with the claims of its volumes as NAMESPACE/NAME.
type member struct {
	lab.NodeStatus
	claims []string
}

func anyMember(member) bool { return true }

// onEachMember returns a fault that turns a node off, for each one that matches.
func (s *soak) onEachMember(
	ctx context.Context, matches func(member) bool, inject func(context.Context, member, *undoStack) error,
) (faults []fault, err error) {
	volumes, err := s.kubectl(ctx, "get", "persistentvolumes", "-o",
		"jsonpath={range .items[*]}{.spec.nodeAffinity..values[0]}={.spec.claimRef.namespace}/{.spec.claimRef.name} {end}")
	if err != nil {
		return nil, err
	}
	claims := map[string][]string{}
	for volume := range strings.FieldsSeq(volumes) {
		hostname, claim, _ := strings.Cut(volume, "=")
		claims[hostname] = append(claims[hostname], claim)
	}
	rows, err := s.Status(ctx)
	for _, row := range rows {
		if m := (member{row, claims[row.Hostname]}); matches(m) {
			faults = append(faults, fault{
				target: m.Name, blocks: []string{m.Name}, restartsAgent: true,
				inject: func(ctx context.Context, lift *undoStack) error { return inject(ctx, m, lift) },
			})
		}
	}
	return faults, err
}

// replaceMaster promotes a worker in place of a master, which then returns as a worker with its volumes.
func (s *soak) replaceMaster(ctx context.Context) ([]fault, error) {
	isMaster := func(m member) bool { return m.Role.IsMaster() }
	return s.onEachMember(ctx, isMaster, func(ctx context.Context, node member, lift *undoStack) error {
		lift.push(s.startAll)
		if err := s.Kill(ctx, node.Name); err != nil {
			return err
		}
		return s.administer(ctx, "node", "replace", node.ID, "--yes")
	})
}

// moveRole makes a master prefer to be a worker, with a row in the site's overlay.
func (s *soak) moveRole(ctx context.Context) ([]fault, error) {
	apply := func(ctx context.Context, overlay string) error {
		if err := s.write(siteFile, overlay); err != nil {
			return err
		}
		if out, err := s.laptop(ctx, "fleet", "apply", "--yes", "--now", "--commit", "Change the nodes"); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	}
	isMaster := func(m member) bool { return m.Role.IsMaster() }
	return s.onEachMember(ctx, isMaster, func(ctx context.Context, node member, lift *undoStack) error {
		overlay, err := os.ReadFile(s.path(siteFile))
		if err != nil {
			return err
		}
		lift.push(func(ctx context.Context) error { return apply(ctx, string(overlay)) })
		if err := apply(ctx, fmt.Sprintf("%snodes: {%s: {role: worker}}\n", overlay, node.Hostname)); err != nil {
			return err
		}
		status, err := lab.Call(ctx, s.Lab, node.Name, api.GetStatus, nil)
		if err == nil && status.Role.IsMaster() {
			return fmt.Errorf("the change is done, but %s is still a master", node.Name)
		}
		return err
	})
}

// replaceMachine destroys a machine with its copy of the database. Once the shop sells without it, the admin removes it
// and sends a spare.
func (s *soak) replaceMachine(ctx context.Context) ([]fault, error) {
	return s.onEachMember(ctx, anyMember, func(ctx context.Context, node member, lift *undoStack) error {
		remove := []string{"node", "remove", node.ID, "--yes"}
		for _, claim := range node.claims {
			remove = append(remove, "--lose-volumes", claim)
		}
		if err := s.Wipe(ctx, node.Name); err != nil {
			return err
		}
		if err := s.waitForSale(ctx); err != nil {
			return err
		}
		lift.push(func(ctx context.Context) error { return s.reinstall(ctx, node.Name) })
		lift.push(func(ctx context.Context) error { return s.administer(ctx, remove...) })
		return nil
	})
}

func (s *soak) revokeWorker(ctx context.Context) ([]fault, error) {
	isExpendable := func(m member) bool { return !m.Role.IsMaster() && len(m.claims) == 0 }
	return s.onEachMember(ctx, isExpendable, func(ctx context.Context, node member, lift *undoStack) error {
		lift.push(func(ctx context.Context) error { return s.reinstall(ctx, node.Name) })
		return s.administer(ctx, "node", "revoke", node.ID, "--reason", "soak", "--yes")
	})
}

// reinstall erases a machine, and has it join as a new node.
func (s *soak) reinstall(ctx context.Context, machine string) error {
	s.identities.Delete(machine)
	config, err := s.admitSpare(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(s.Erase(ctx, machine), s.Configure(ctx, machine, config)); err != nil {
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
	var status struct{ ID, Role string }
	if parseErr := json.Unmarshal([]byte(out), &status); parseErr != nil {
		return cmp.Or(err, parseErr)
	}
	if _, err := s.laptop(ctx, "fleet", "accept", siteName, "--yes"); err != nil {
		return err
	}
	if status.Role == "" {
		return fmt.Errorf("%s may have been pinned before the site named it", machine)
	}
	return s.query(ctx, &status, "--site", siteName, "--node", status.ID, "status")
}
