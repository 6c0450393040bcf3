package soak

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
)

// faultKind is a way to disturb a site.
type faultKind struct {
	name string
	// list returns a fault for each target that the site has now. It changes nothing.
	list func(*soak, context.Context) ([]fault, error)
	// weight is how often the kind occurs in a round of the random schedule. With 0, it runs only by name.
	weight int
	// minSize is the number of machines that it needs.
	minSize int
	// isPlanned marks a routine change, which is no reason for an alert.
	isPlanned bool
	// needsBundle marks a kind that changes the shop's bundle, needs its replicated database, or harms only the application.
	needsBundle bool
}

var faultKinds = []faultKind{
	{name: "stop-process", list: (*soak).stopProcess, weight: 3},
	{name: "kill-process", list: (*soak).killProcess, weight: 2},
	{name: "kill-agent", list: (*soak).killAgent, weight: 1},
	{name: "drop-port", list: (*soak).dropPort, weight: 3},
	{name: "drop-interface", list: (*soak).dropInterface, weight: 2},
	{name: "filter-clients", list: (*soak).filterClients, weight: 1},
	{name: "misroute-service", list: (*soak).misrouteService, weight: 1},
	{name: "edit-object", list: (*soak).editObject, weight: 1, needsBundle: true},
	{name: "read-only-volume", list: (*soak).lockVolume, weight: 1, needsBundle: true},
	{name: "delete-object", list: (*soak).deleteObject, weight: 3},
	{name: "scale-to-zero", list: (*soak).scaleToZero, weight: 2},
	{name: "fill-disk", list: (*soak).fillDisk, weight: 1},
	{name: "freeze-disk", list: (*soak).freezeDisk, weight: 1},
	{name: "damage-file", list: (*soak).damageFile, weight: 2},
	{name: "freeze-machine", list: (*soak).freezeMachine, weight: 1},
	{name: "power-cut", list: (*soak).cutPower, weight: 1},
	{name: "power-cycle", list: (*soak).cyclePower, weight: 1},
	{name: "cut-after-unpack", list: (*soak).cutAfterUnpack, weight: 1},
	{name: "blackout", list: (*soak).blackout, weight: 1, minSize: 2},
	{name: "shutdown", list: (*soak).shutDown, weight: 1},
	{name: "lone-survivor", list: (*soak).leaveLoneSurvivor, weight: 1, minSize: 2, needsBundle: true},
	{name: "unplug-cable", list: (*soak).unplugCable, weight: 1},
	{name: "flap-link", list: (*soak).flapLink, weight: 1},
	{name: "degrade-link", list: (*soak).degradeLink, weight: 1},
	{name: "cut-uplink", list: (*soak).cutUplink, weight: 1},
	{name: "partition", list: (*soak).partition, weight: 2, minSize: 2},
	{name: "add-worker", list: (*soak).addWorker, weight: 1, minSize: maxMasters + 1},
	{name: "replace-machine", list: (*soak).replaceMachine, weight: 1, minSize: 2, needsBundle: true},
	{name: "revoke-worker", list: (*soak).revokeWorker, weight: 1, minSize: maxMasters + 1},
	{name: "move-role", list: (*soak).moveRole, weight: 1, minSize: maxMasters + 1},
	{name: "replace-master", list: (*soak).replaceMaster, weight: 1, minSize: maxMasters + 1},
	{name: "rotate-token", list: (*soak).rotateToken, weight: 1, isPlanned: true},
	{name: "change-witness", list: (*soak).changeWitness, weight: 1, minSize: 2, isPlanned: true},
	{name: "release", list: pairChange{command: "till"}.list, weight: 1, isPlanned: true, needsBundle: true},
	{name: "os-release", list: pairChange{command: "till", hasNewOS: true}.list, weight: 1, isPlanned: true},
	{name: "values", list: pairChange{}.list, weight: 1, isPlanned: true, needsBundle: true},
	{name: "bad-release", list: pairChange{command: "false", isBad: true}.list, weight: 1, needsBundle: true},
	{name: "bad-values", list: pairChange{typo: " x", isBad: true}.list, weight: 1, needsBundle: true},
	{name: "bad-os-release", list: pairChange{command: "till", hasNewOS: true, isBad: true}.list, weight: 1},
	{name: "idle", list: (*soak).idle, isPlanned: true},
}

// fault is a kind of fault with its target.
type fault struct {
	// target has no part that differs between runs, such as a PID, so that a seed selects it again.
	target string
	// blocks lists the machines that an admin cannot expect to reach while the fault is held.
	blocks        []string
	restartsAgent bool
	// needsBundle marks a fault that harms only the application, and lasts. Without a bundle, the site stays healthy.
	needsBundle bool
	// inject applies the fault, and pushes the steps that lift it. They also run if it fails.
	inject func(ctx context.Context, lift *undoStack) error
}

// step is a part of setting something up, or of undoing it.
type step func(context.Context) error

// undoStack holds steps that run in reverse order.
type undoStack []step

func (u *undoStack) push(s step) { *u = append(*u, s) }

// run runs every step, even if one fails or ctx is cancelled.
func (u *undoStack) run(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), changeTimeout)
	defer cancel()
	for _, undo := range slices.Backward(*u) {
		err = errors.Join(err, undo(ctx))
	}
	return err
}

// machineEffect says what a fault does to its machine besides its purpose.
type machineEffect struct{ blocksAdmin, restartsAgent bool }

var (
	cutsOff  = machineEffect{blocksAdmin: true}
	turnsOff = machineEffect{blocksAdmin: true, restartsAgent: true}
)

// onEachMachine returns a fault for each machine.
func (s *soak) onEachMachine(effect machineEffect, inject func(context.Context, string, *undoStack) error) []fault {
	var faults []fault
	for _, machine := range s.machines() {
		f := fault{target: machine, restartsAgent: effect.restartsAgent}
		f.inject = func(ctx context.Context, lift *undoStack) error { return inject(ctx, machine, lift) }
		if effect.blocksAdmin {
			f.blocks = []string{machine}
		}
		faults = append(faults, f)
	}
	return faults
}

// startAll powers on every machine. It also restarts agents that have exited, because the lab has no systemd.
func (s *soak) startAll(ctx context.Context) error { return s.Start(ctx) }

func (s *soak) cutPower(context.Context) ([]fault, error) {
	return s.onEachMachine(turnsOff, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(s.startAll)
		return s.Kill(ctx, machine)
	}), nil
}

func (s *soak) cyclePower(context.Context) ([]fault, error) {
	return s.onEachMachine(turnsOff, func(ctx context.Context, machine string, _ *undoStack) error {
		return s.Restart(ctx, machine)
	}), nil
}

func (s *soak) blackout(context.Context) ([]fault, error) {
	return []fault{{blocks: s.machines(), restartsAgent: true, inject: func(ctx context.Context, lift *undoStack) error {
		lift.push(s.startAll)
		return s.Kill(ctx)
	}}}, nil
}

// shutDown powers off one machine or the whole site, in an orderly way.
func (s *soak) shutDown(context.Context) ([]fault, error) {
	faults := s.onEachMachine(turnsOff, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(s.startAll)
		_, err := s.Exec(ctx, machine, "muster", "node", "shutdown", "--yes")
		return s.waitPoweredOff(ctx, err, machine)
	})
	site := fault{target: "site", blocks: s.machines(), restartsAgent: true}
	site.inject = func(ctx context.Context, lift *undoStack) error {
		lift.push(s.startAll)
		_, err := s.laptop(ctx, "--site", siteName, "site", "shutdown", "--yes")
		return s.waitPoweredOff(ctx, err, s.machines()...)
	}
	return append(faults, site), nil
}

// waitPoweredOff waits even if the command has failed, as it does for a killed pod, so that the machines can be started.
func (s *soak) waitPoweredOff(ctx context.Context, commandErr error, machines ...string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	isOn := func(n lab.NodeStatus) bool { return n.PID != 0 && slices.Contains(machines, n.Name) }
	for process.Sleep(ctx, time.Second) == nil {
		if nodes, err := s.Status(ctx); err == nil && !slices.ContainsFunc(nodes, isOn) {
			return commandErr
		}
	}
	return errors.Join(commandErr, errors.New("a machine has not powered off"))
}

func (s *soak) freezeMachine(context.Context) ([]fault, error) {
	return s.onEachMachine(cutsOff, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(func(ctx context.Context) error { return s.Signal(ctx, machine, unix.SIGCONT) })
		return s.Signal(ctx, machine, unix.SIGSTOP)
	}), nil
}

func (s *soak) fillDisk(context.Context) ([]fault, error) {
	return s.onEachMachine(machineEffect{}, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(s.startAll)
		filler, err := s.FillDisk(ctx, machine)
		if err == nil {
			lift.push(func(context.Context) error { return filler.Close() })
		}
		return err
	}), nil
}

func (s *soak) freezeDisk(context.Context) ([]fault, error) {
	return s.onEachMachine(machineEffect{}, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(s.startAll)
		lift.push(func(ctx context.Context) error { return s.ThawDisk(ctx, machine) })
		return s.FreezeDisk(ctx, machine)
	}), nil
}
