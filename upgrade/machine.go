package upgrade

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/contract"
)

// Machine is where a machine keeps its slots, and what it runs from.
type Machine struct {
	Root             string // "/": the slot that runs, with its overlays
	OEM              string // "/oem": COS_OEM, mounted read-write
	Run              string // "/run/muster": boot.json, the lock
	StateDevice      string // device of COS_STATE
	RecoveryDevice   string // device of COS_RECOVERY
	PersistentDevice string // device of COS_PERSISTENT
	Model            string // of the hardware: an image is quarantined per model

	loader   loaderDevices
	slotSize int64 // bytes; 0 is SlotSize of the image
	check    func(tree, platform string) []contract.Violation
	start    startFunc
}

// Local returns the machine that the program runs on.
func Local() *Machine {
	m := &Machine{
		check: contract.Check, start: contract.Start,
		Root: "/", OEM: "/oem", Run: "/run/muster", Model: hardwareModel("/sys/class/dmi/id"),
	}
	boot, _ := m.Booted() // who needs to know asks again
	f := deviceFinder{sysfs: "/sys/class/block", linkDir: "/dev/disk", bootDevice: boot.StateDevice}
	m.StateDevice, m.RecoveryDevice = f.device(LabelState, "state"), f.device(LabelRecovery, "recovery")
	m.PersistentDevice = f.device(LabelPersistent, "persistent")
	m.loader = f.loader()
	return m
}

// IsEncrypted tells whether COS_PERSISTENT is.
func (m *Machine) IsEncrypted() bool { return boot.ProbeContent(m.PersistentDevice) == boot.Encrypted }

// contractCheck is what an image must hold for this machine.
func (m *Machine) contractCheck() func(tree, platform string) []contract.Violation {
	if m.check == nil || !m.IsEncrypted() {
		return m.check
	}
	return func(tree, platform string) []contract.Violation {
		return append(m.check(tree, platform), contract.CheckEncrypted(tree)...)
	}
}

// Boot is how the machine was started, as muster-init reports it.
type Boot struct {
	Slot     string   `json:"slot"`  // active, passive or recovery
	Image    string   `json:"image"` // id
	Reset    bool     `json:"reset"`
	Problems []string `json:"problems"`
	// StateDevice is the partition that the slot is on: COS_STATE or COS_RECOVERY.
	StateDevice string `json:"state_device"`

	// rolledBack says that the image was rolled back since: until the restart it is not judged any more.
	rolledBack bool
}

// rolledBackFile, in Run, names the image that was rolled back. It is gone with the restart, which is what a rollback
// waits for.
const rolledBackFile = "rolled-back"

// Booted returns how the machine was started. ErrNotBooted: not by our boot loader.
func (m *Machine) Booted() (b Boot, err error) {
	data, err := os.ReadFile(filepath.Join(m.Run, "boot.json"))
	if errors.Is(err, os.ErrNotExist) {
		return Boot{}, ErrNotBooted
	}
	if err == nil {
		err = json.Unmarshal(data, &b)
	}
	if err != nil {
		return Boot{}, fmt.Errorf("read how this machine was started: %w", err)
	}
	if !slices.Contains([]string{Active, Passive, Recovery}, b.Slot) || b.Image == "" {
		return Boot{}, fmt.Errorf("%w: slot %q, image %q", ErrNotBooted, b.Slot, b.Image)
	}
	rolledBack, err := os.ReadFile(filepath.Join(m.Run, rolledBackFile))
	b.rolledBack = err == nil && b.Slot == Active && b.Image == string(rolledBack)
	return b, nil
}

// hardwareModel returns "" for a machine without DMI, which is a model of its own.
func hardwareModel(dmi string) string { return SysfsAttribute(dmi, "product_name") }
