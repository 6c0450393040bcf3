package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/contract"
)

// Machine locates a machine's slots and its running system.
type Machine struct {
	Root             string // "/": the running slot, with its overlays
	OEM              string // "/oem": COS_OEM, mounted read-write
	Run              string // "/run/muster": boot.json, the lock
	StateDevice      string // device of COS_STATE
	RecoveryDevice   string // device of COS_RECOVERY
	PersistentDevice string // device of COS_PERSISTENT
	Model            string // hardware model; quarantine is per model

	loader   loaderDevices
	script   []byte // replaces the boot loader's script in tests
	slotSize int64  // bytes; 0 is SlotSize of the image
	check    func(tree, platform string) []contract.Violation
}

// Local returns the machine that this process runs on.
func Local() *Machine {
	m := &Machine{
		Root: "/", OEM: "/oem", Run: "/run/muster", Model: hardwareModel("/sys/class/dmi/id"), check: contract.Check,
	}
	boot, _ := m.Booted() // operations that need it report the error
	f := deviceFinder{sysfs: "/sys/class/block", linkDir: "/dev/disk", bootDevice: boot.StateDevice}
	m.StateDevice, m.RecoveryDevice = f.device(LabelState, "state"), f.device(LabelRecovery, "recovery")
	m.PersistentDevice = f.device(LabelPersistent, "persistent")
	m.loader = f.loader()
	return m
}

// IsEncrypted reports whether COS_PERSISTENT is encrypted.
func (m *Machine) IsEncrypted() bool { return boot.ProbeContent(m.PersistentDevice) == boot.Encrypted }

// contractCheck returns the image contract check for this machine, which is stricter if the disk is encrypted.
func (m *Machine) contractCheck() func(tree, platform string) []contract.Violation {
	if m.check == nil || !m.IsEncrypted() {
		return m.check
	}
	return func(tree, platform string) []contract.Violation {
		return append(m.check(tree, platform), contract.CheckEncrypted(tree)...)
	}
}

// Boot describes the current boot, as reported by muster-init.
type Boot struct {
	Slot     string   `json:"slot"`  // active, passive or recovery
	Image    string   `json:"image"` // id
	Reset    bool     `json:"reset"`
	Problems []string `json:"problems"`
	// StateDevice is the partition that the slot is on: COS_STATE or COS_RECOVERY.
	StateDevice string `json:"state_device"`
	// Script is the ID of the boot loader's script, if this boot is its trial.
	Script string `json:"script,omitempty"`

	// rolledBack is set if the image was rolled back during this boot. Its health is no longer assessed.
	rolledBack bool
}

// rolledBackFile, in Machine.Run, holds the ID of the image that was rolled back. The reboot that completes the
// rollback removes it.
const rolledBackFile = "rolled-back"

// Booted describes the current boot. It returns ErrNotBooted if the machine was not booted by Muster's boot loader.
func (m *Machine) Booted() (b Boot, err error) {
	err = durable.ReadJSON(filepath.Join(m.Run, "boot.json"), &b)
	if errors.Is(err, os.ErrNotExist) {
		return Boot{}, ErrNotBooted
	}
	if err != nil {
		return Boot{}, fmt.Errorf("read the boot report: %w", err)
	}
	if !slices.Contains([]string{Active, Passive, Recovery}, b.Slot) || b.Image == "" {
		return Boot{}, fmt.Errorf("%w: slot %q, image %q", ErrNotBooted, b.Slot, b.Image)
	}
	rolledBack, err := os.ReadFile(filepath.Join(m.Run, rolledBackFile))
	b.rolledBack = err == nil && b.Slot == Active && b.Image == string(rolledBack)
	return b, nil
}

// hardwareModel returns the DMI product name. Machines without DMI share the model "".
func hardwareModel(dmi string) string { return SysfsAttribute(dmi, "product_name") }
