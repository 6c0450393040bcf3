package smoketest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/deploy"
)

var (
	// ErrNoQEMU means that QEMU is not installed for the architecture.
	ErrNoQEMU = errors.New("QEMU is not installed")
	// ErrNoUEFI means that no suitable UEFI firmware for QEMU is installed.
	ErrNoUEFI = errors.New("no UEFI firmware for this architecture in " + firmwareDescriptorDir)
)

// firmwareDescriptorDir holds the distribution's QEMU firmware descriptors, one per file.
const firmwareDescriptorDir = "/usr/share/qemu/firmware"

// The resources that K3s needs to start.
const (
	memoryMiB = 2048
	cpus      = 2
)

// verboseCmdline forwards the systemd journal to the serial console through the kernel log. The kernel prints whole
// lines, whereas journald's own console output can interleave with other writers. systemd's status output is disabled,
// because it would be a duplicate.
const verboseCmdline = "ignore_loglevel printk.devkmsg=on systemd.show_status=no systemd.journald.forward_to_kmsg=1 " +
	"systemd.journald.max_level_kmsg=info"

// kernelTimeout is how long to wait for kernel output under KVM, which normally takes seconds. With some nested
// virtualization, KVM runs the firmware and then hangs.
const kernelTimeout = 30 * time.Second

// machine is the virtual machine that boots the image.
type machine struct {
	arch          Arch
	kvm           bool
	kvmErr        error         // why KVM is unavailable
	kernelTimeout time.Duration // time for KVM to produce kernel output
	uefi          *flash        // nil means QEMU's built-in BIOS
}

// newMachine returns the fastest machine available on this host. For a disk that supports both firmware types, it
// prefers UEFI if installed.
func newMachine(arch Arch, wanted deploy.Firmware) (m machine, err error) {
	if _, err := exec.LookPath(arch.QEMUBinary()); err != nil {
		return m, fmt.Errorf("%w: %s not found", ErrNoQEMU, arch.QEMUBinary())
	}
	m = machine{arch: arch, kernelTimeout: kernelTimeout}
	if wanted != deploy.FirmwareBIOS {
		m.uefi, err = findUEFI(firmwareDescriptorDir, arch)
		if err != nil && wanted == deploy.FirmwareUEFI {
			return m, err
		}
	}
	m.kvmErr = fmt.Errorf("the host's architecture is not %s", arch)
	if arch.isNative() {
		m.kvmErr = probeKVM("/dev/kvm")
	}
	m.kvm = m.kvmErr == nil
	return m, nil
}

// probeKVM creates an empty VM, because the KVM device can exist without being usable.
func probeKVM(device string) error {
	f, err := os.OpenFile(device, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("KVM is not available")
	}
	if err != nil {
		return fmt.Errorf("KVM is not usable: %w", err)
	}
	defer f.Close()
	const createVM = 0xae01 // KVM_CREATE_VM
	vm, err := unix.IoctlRetInt(int(f.Fd()), createVM)
	if errors.Is(err, unix.EBUSY) {
		return errors.New("KVM is in use by another hypervisor (stop VirtualBox if it is running)")
	}
	if err != nil {
		return fmt.Errorf("KVM is not usable: create a VM with %s: %w", device, err)
	}
	return unix.Close(vm)
}

func (m machine) firmware() deploy.Firmware {
	if m.uefi != nil {
		return deploy.FirmwareUEFI
	}
	return deploy.FirmwareBIOS
}

// cmdline returns the kernel arguments to add to the user's.
func (m machine) cmdline() string {
	if m.kvm {
		return verboseCmdline
	}
	return verboseCmdline + " " + EmulatedCmdline
}

// args returns QEMU's arguments. The disk is passed as file descriptor 3.
func (m machine) args() []string {
	args := append(m.arch.CPUArgs(m.kvm),
		"-nodefaults", "-no-user-config", "-display", "none", "-machine", m.arch.MachineType(),
		"-m", strconv.Itoa(memoryMiB), "-smp", strconv.Itoa(cpus),
		"-serial", "stdio",
		"-no-reboot", // a reboot is a failure
		"-drive", "if=virtio,format=raw,cache=unsafe,file=/proc/self/fd/3",
		"-nic", "user,model=virtio-net-pci,restrict=on", // DHCP, but no connectivity
		"-global", "virtio-net-pci.romfile=", // no PXE option ROM, which is for PCs
		"-device", "virtio-rng-pci",
	)
	if m.uefi != nil {
		args = append(args, "-drive", "if=pflash,readonly=on,"+m.uefi.Executable.drive(),
			"-drive", "if=pflash,snapshot=on,"+m.uefi.Template.drive())
	}
	return args
}

// flash is UEFI firmware in two parts: the code and the initial variables.
type flash struct {
	Device     string
	Executable flashFile
	Template   flashFile `json:"nvram-template"`
}

type flashFile struct{ Filename, Format string }

func (f flashFile) drive() string { return "format=" + f.Format + ",file=" + f.Filename }

// findUEFI returns the first firmware that also boots unsigned boot loaders. The descriptors follow QEMU's
// docs/interop/firmware.json, and sort by name in the distribution's order of preference. Debian 12 has an arm64
// descriptor whose firmware is missing.
func findUEFI(dir string, arch Arch) (*flash, error) {
	files, _ := filepath.Glob(filepath.Join(dir, "*.json")) // the pattern is constant
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			return nil, fmt.Errorf("find UEFI firmware: %w", err)
		}
		var found struct {
			Interfaces []string `json:"interface-types"`
			Mapping    flash
			Targets    []struct{ Architecture string }
			Features   []string
		}
		if err := json.Unmarshal(text, &found); err != nil {
			return nil, fmt.Errorf("find UEFI firmware: %s: %w", name, err)
		}
		matchesArch := slices.ContainsFunc(found.Targets, func(t struct{ Architecture string }) bool {
			return t.Architecture == arch.target()
		})
		_, err = os.Stat(found.Mapping.Executable.Filename)
		split := found.Mapping.Device == "flash" && found.Mapping.Template.Filename != ""
		secureBoot := slices.Contains(found.Features, "enrolled-keys") || slices.Contains(found.Features, "requires-smm")
		plainUEFI := slices.Contains(found.Interfaces, "uefi") && split && !secureBoot
		if err == nil && matchesArch && plainUEFI {
			return &found.Mapping, nil
		}
	}
	return nil, ErrNoUEFI
}
