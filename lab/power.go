package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
)

// Kill cuts the power of the named nodes, or of all nodes if none are named. They lose their unsynced writes, unless
// [Lab.CheckDataDisks] fails. Nodes that are already off are unaffected.
func (l *Lab) Kill(ctx context.Context, names ...string) error {
	return l.updateNodes(ctx, names, func(s *state, nodes []*node) error {
		for _, n := range nodes {
			if resp, err := l.callInit(ctx, n, request{Op: opStatus}); err == nil { // otherwise it is off already
				n.LastHostname = resp.Hostname
			}
		}
		return l.cutPower(ctx, s, nodes)
	})
}

// cutPower powers nodes off together, and drops their unsynced writes.
func (l *Lab) cutPower(ctx context.Context, s *state, nodes []*node) error {
	var cuts errgroup.Group
	for _, n := range nodes {
		cuts.Go(func() error {
			if !s.HasDataDisks || !n.Init.isAlive() {
				return l.powerOff(ctx, s, []*node{n})
			}
			if err := l.crash(ctx, s, n); err != nil {
				return fmt.Errorf("cut the power of %s: %w", n.Name, err)
			}
			return nil
		})
	}
	return cuts.Wait()
}

// crash stops a node's processes, then its disk, and only then kills the processes. A running process would act on the
// I/O errors, and the exit of a container syncs the file system beneath its overlay.
func (l *Lab) crash(ctx context.Context, s *state, n *node) error {
	disk := l.dataDisk(n.Name)
	_, _ = l.callInit(ctx, n, request{Op: opSignalAll, Signal: int(unix.SIGSTOP)}) // a broken node loses its power too
	// K3s's log is kept, as the agent's is, because it explains a failed test.
	logPath := filepath.Join(l.NodeDir(n.Name), "var-log", "k3s.log")
	log, logErr := os.ReadFile(logPath)
	if err := errors.Join(disk.unmount(), l.powerOff(ctx, s, []*node{n})); err != nil {
		return err
	}
	if err := disk.remount(ctx); err != nil {
		return err
	}
	if logErr == nil {
		_ = os.WriteFile(logPath, log, 0o644) // the disk may be full
	}
	return nil
}

// powerOff kills the nodes' processes, and keeps all that they have written.
func (l *Lab) powerOff(ctx context.Context, s *state, nodes []*node) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, n := range nodes {
		g.Go(func() error {
			if err := l.dataDisk(n.Name).thaw(); err != nil {
				return err
			}
			if err := n.Init.kill(ctx); err != nil {
				return fmt.Errorf("power off %s: %w", n.Name, err)
			}
			if err := n.DelayProcess.kill(ctx); err != nil {
				return fmt.Errorf("stop the latency emulator of %s: %w", n.Name, err)
			}
			n.Init, n.DelayProcess = processID{}, processID{}
			return s.disconnect(n)
		})
	}
	return g.Wait()
}

// Signal sends sig to every process of a node but its PID 1. SIGKILL is a power cut, see [Lab.Kill].
func (l *Lab) Signal(ctx context.Context, name string, sig unix.Signal) error {
	if sig == unix.SIGKILL {
		return l.Kill(ctx, name)
	}
	_, n, err := l.findNode(name)
	if err != nil {
		return err
	}
	_, err = l.callInit(ctx, n, request{Op: opSignalAll, Signal: int(sig)})
	return err
}

// KillAgent sends sig to a node's agent only. If the agent exits, [Lab.Start] starts it again.
func (l *Lab) KillAgent(ctx context.Context, name string, sig unix.Signal) error {
	_, n, err := l.findNode(name)
	if err != nil {
		return err
	}
	_, err = l.callInit(ctx, n, request{Op: opSignalAgent, Signal: int(sig)})
	if err != nil || sig != unix.SIGKILL {
		return err
	}
	// Wait for the exit, so that a subsequent Start does not mistake the dying agent for a running one.
	for {
		resp, err := l.callInit(ctx, n, request{Op: opStatus})
		if err != nil || resp.Agent == 0 {
			return err
		}
		if err := process.Sleep(ctx, pollInterval/10); err != nil {
			return fmt.Errorf("%s: wait for the agent to exit: %w", name, err)
		}
	}
}

// Start powers on the named nodes, or all nodes if none are named, and starts any agent that is not running.
func (l *Lab) Start(ctx context.Context, names ...string) error {
	return l.updateNodes(ctx, names, func(s *state, nodes []*node) error { return l.powerOn(ctx, s, nodes) })
}

// Restart power-cycles the named nodes, or all nodes if none are named. All are off before the first one boots.
func (l *Lab) Restart(ctx context.Context, names ...string) error {
	return l.updateNodes(ctx, names, func(s *state, nodes []*node) error {
		if err := l.cutPower(ctx, s, nodes); err != nil {
			return err
		}
		return l.powerOn(ctx, s, nodes)
	})
}

// SwapAddrs powers off two nodes and swaps their addresses for the next boot, as a DHCP server that lost its leases
// might.
func (l *Lab) SwapAddrs(ctx context.Context, a, b string) error {
	return l.updateNodes(ctx, []string{a, b}, func(s *state, nodes []*node) error {
		if len(nodes) != 2 || nodes[0].NAT != NATNone || nodes[1].NAT != NATNone {
			return fmt.Errorf("%w: swapping addresses requires two nodes that are not behind NAT", ErrUsage)
		}
		if err := l.powerOff(ctx, s, nodes); err != nil {
			return err
		}
		one, other := nodes[0], nodes[1]
		one.Lease, other.Lease = cmp.Or(other.Lease, other.Number), cmp.Or(one.Lease, one.Number)
		return nil
	})
}

// StopDHCP simulates a DHCP outage: while stopped is true, nodes boot without an address or a default route.
func (l *Lab) StopDHCP(ctx context.Context, stopped bool) error {
	return l.update(ctx, func(s *state) error {
		s.NoDHCP = stopped
		return nil
	})
}

// Wipe powers off the named nodes and empties their persistent directories except /oem, as a reset does. The nodes stay
// off and keep their hardware IDs.
func (l *Lab) Wipe(ctx context.Context, names ...string) error {
	if len(names) == 0 {
		return fmt.Errorf("%w: specify at least one node to wipe", ErrUsage)
	}
	return l.updateNodes(ctx, names, func(s *state, nodes []*node) error {
		if err := l.powerOff(ctx, s, nodes); err != nil {
			return err
		}
		for _, n := range nodes {
			n.LastHostname = ""
			if err := l.wipe(n.Name); err != nil {
				return err
			}
		}
		return nil
	})
}

// Erase is like [Lab.Wipe], but also empties /oem and reinstalls the image that the lab started with.
func (l *Lab) Erase(ctx context.Context, name string) error {
	if err := l.Wipe(ctx, name); err != nil {
		return err
	}
	if err := emptyDir(filepath.Join(l.NodeDir(name), "oem")); err != nil {
		return err
	}
	return l.updateNode(ctx, name, func(s *state, n *node) error {
		// A loop device may still have the old file open.
		if err := os.RemoveAll(filepath.Join(l.NodeDir(name), diskFile)); err != nil {
			return err
		}
		return l.provisionDisk(ctx, s, n)
	})
}

// emptyDir keeps the directory itself, which may be a mount point.
func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, entry.Name())))
	}
	return err
}

// CloneState copies the persistent directories of one node to another, like a cloned disk: same configuration, state
// and identity, but different hardware. The target is left powered off. The source is copied as is, even while running.
func (l *Lab) CloneState(ctx context.Context, from, to string) error {
	return l.updateNode(ctx, from, func(s *state, source *node) error {
		target, err := s.node(to)
		if err != nil {
			return err
		}
		if source == target {
			return fmt.Errorf("%w: cannot clone %s onto itself", ErrUsage, from)
		}
		if err := l.powerOff(ctx, s, []*node{target}); err != nil {
			return err
		}
		for _, d := range persistentDirs {
			path := filepath.Join(l.NodeDir(to), d.name)
			err := errors.Join(emptyDir(path), copyTree(filepath.Join(l.NodeDir(from), d.name), path))
			if err != nil {
				return fmt.Errorf("clone %s to %s: %w", from, to, err)
			}
		}
		return copyDisk(ctx, l.NodeDir(from), l.NodeDir(to))
	})
}

// CloneMachine is like [Lab.CloneState], but also copies the hardware ID, as a copy of a virtual machine may.
func (l *Lab) CloneMachine(ctx context.Context, from, to string) error {
	if err := l.CloneState(ctx, from, to); err != nil {
		return err
	}
	return l.updateNode(ctx, from, func(s *state, source *node) error {
		target, err := s.node(to)
		if err == nil {
			target.HardwareID = source.HardwareID
		}
		return err
	})
}

func (l *Lab) wipe(name string) error {
	for _, d := range persistentDirs {
		if d.name == "oem" {
			continue
		}
		if err := os.RemoveAll(filepath.Join(l.NodeDir(name), d.name)); err != nil {
			return fmt.Errorf("wipe %s: %w", name, err)
		}
	}
	return makeNodeDir(l.NodeDir(name))
}
