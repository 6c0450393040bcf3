package lab

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gofrs/flock"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
)

// state is the content of DIR/lab.json, which persists between commands.
type state struct {
	Version   int               `json:"version"`
	BootID    string            `json:"boot_id"` // of the host; a host reboot invalidates all recorded processes
	Bridge    string            `json:"bridge"`
	Shared    bool              `json:"shared"`
	Subnet    int               `json:"subnet"` // the x of 172.30.x.0/24
	Binary    string            `json:"binary"`
	K3s       string            `json:"k3s,omitempty"`
	Env       []string          `json:"env,omitempty"`
	Binds     map[string]string `json:"binds,omitempty"`
	Image     string            `json:"image,omitempty"` // ID of the nodes' initial image
	Switch    processID         `json:"switch"`
	Nodes     []*node           `json:"nodes"`
	Partition [][]string        `json:"partition,omitempty"`
	OneWay    bool              `json:"one_way,omitempty"` // later groups of the partition can reach earlier ones
	NoDHCP    bool              `json:"no_dhcp,omitempty"` // nodes boot without an address

	// HasDataDisks is false on a host without loop devices.
	HasDataDisks bool `json:"data_disks,omitempty"`
}

// node is one machine of the lab.
type node struct {
	Name         string        `json:"name"`
	Number       int           `json:"number"`
	HardwareID   string        `json:"hardware_id"`   // emulates the DMI UUID; survives wipes and reboots
	Init         processID     `json:"init"`          // its PID 1; zero when the power is off
	Env          []string      `json:"env,omitempty"` // added to the lab's
	NAT          NAT           `json:"nat,omitempty"`
	LAN          string        `json:"lan,omitempty"`   // nodes with the same name share the first one's router
	Router       processID     `json:"router,omitzero"` // stays on when the node is off
	LinkDown     bool          `json:"link_down,omitempty"`
	Loss         float64       `json:"loss,omitempty"`         // percent, each way
	Drop         Direction     `json:"drop,omitempty"`         // the direction in which all frames are dropped
	Delay        time.Duration `json:"delay,omitempty"`        // each way
	DelayProcess processID     `json:"delay_process,omitzero"` // forwards the frames of a delayed link
	Lease        int           `json:"lease,omitempty"`        // host part of the address, if different from Number
	AgentStarted time.Time     `json:"agent_started"`
	LastHostname string        `json:"last_hostname,omitempty"` // when it was killed
}

// addr returns the node's address on the switch.
func (n *node) addr(subnet int) netip.Addr { return subnetAddr(subnet, cmp.Or(n.Lease, n.Number)) }

// environ returns the node's own environment variables.
func (n *node) environ() []string {
	return append([]string{"MUSTER_HARDWARE_MAC=" + n.mac().String()}, n.Env...)
}

const stateVersion = 1

func (s *state) node(name string) (*node, error) {
	for _, n := range s.Nodes {
		if n.Name == name {
			return n, nil
		}
	}
	if len(s.Nodes) == 0 {
		return nil, fmt.Errorf("%w: unknown node %q; add nodes with `muster lab add`", ErrUsage, name)
	}
	return nil, fmt.Errorf("%w: unknown node %q; this lab has n1 to %s", ErrUsage, name, nodeName(len(s.Nodes)))
}

// selectNodes returns the named nodes, or all nodes if names is empty.
func (s *state) selectNodes(names []string) ([]*node, error) {
	if len(names) == 0 {
		return slices.Clone(s.Nodes), nil
	}
	var picked []*node
	for _, name := range names {
		n, err := s.node(name)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(picked, n) {
			picked = append(picked, n)
		}
	}
	return picked, nil
}

// loadState reads DIR/lab.json. It returns ErrNotUp if the file does not exist.
func loadState(dir string) (*state, error) {
	raw, err := os.ReadFile(filepath.Join(dir, "lab.json"))
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%w in %s; start one with `muster lab up`", ErrNotUp, dir)
	}
	if err != nil {
		return nil, fmt.Errorf("read lab state: %w", err)
	}
	var s state
	if err := json.Unmarshal(raw, &s); err != nil {
		return nil, fmt.Errorf("read lab state %s/lab.json: %w (`muster lab down` removes it)", dir, err)
	}
	if s.Version != stateVersion {
		return nil, fmt.Errorf(
			"read lab state %s/lab.json: found version %d, but this binary supports %d (`muster lab down` removes it)",
			dir, s.Version, stateVersion)
	}
	if s.BootID != bootID() {
		s.Switch = processID{}
		for _, n := range s.Nodes {
			n.Init, n.Router, n.DelayProcess = processID{}, processID{}, processID{}
		}
	}
	return &s, nil
}

func (s *state) save(dir string) error {
	s.Version, s.BootID = stateVersion, bootID()
	raw, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("write lab state: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(dir, "lab.json"), raw, 0o600); err != nil {
		return fmt.Errorf("write lab state: %w", err)
	}
	return nil
}

func bootID() string {
	raw, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "" // without a boot ID, only start times distinguish processes
	}
	return strings.TrimSpace(string(raw))
}

// lockDir acquires the lock of dir, waiting until ctx is done. It creates the directory if create is set. Every command
// that changes a lab holds the lock.
func lockDir(ctx context.Context, dir string, create bool) (unlock func(), err error) {
	if create {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("create lab directory: %w", err)
		}
	}
	f := flock.New(filepath.Join(dir, "lock"))
	for {
		locked, err := f.TryLock()
		switch {
		case errors.Is(err, os.ErrNotExist) && !create:
			return nil, fmt.Errorf("%w in %s; start one with `muster lab up`", ErrNotUp, dir)
		case err != nil:
			return nil, fmt.Errorf("lock lab: %w", err)
		case !locked:
			if err := process.Sleep(ctx, pollInterval); err != nil {
				return nil, fmt.Errorf("another lab command is running in %s: %w", dir, err)
			}
		case isLinked(f):
			return func() { _ = f.Unlock() }, nil // cannot fail on an open file
		default: // Down removed the file while it held the lock, so this lock protects nothing.
			_ = f.Unlock()
		}
	}
}

// isLinked reports whether the locked file is still the one at its path.
func isLinked(f *flock.Flock) bool {
	have, err := f.Stat()
	if err != nil {
		return false
	}
	named, err := os.Stat(f.Path())
	return err == nil && os.SameFile(have, named)
}
