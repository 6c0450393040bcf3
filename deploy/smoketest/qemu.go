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
	// ErrNoQEMU says that there is no emulator of such machines here.
	ErrNoQEMU = errors.New("QEMU is missing")
	// ErrNoUEFI says that there is no UEFI for virtual machines here.
	ErrNoUEFI = errors.New("there is no UEFI firmware for such virtual machines in " + firmwareDescriptorDir)
)

// firmwareDescriptorDir is where distributions say which firmware they have for QEMU, each in a file of its own.
const firmwareDescriptorDir = "/usr/share/qemu/firmware"

// What K3s needs to start; `muster deploy libvirt` gives its machines as much.
const (
	memoryMiB = 2048
	cpus      = 2
)

// verboseCmdline has the kernel print all that is in systemd's journal, for the serial line. The kernel prints whole
// lines, while journald's own way to the console lets others write into them. What systemd shows beside it would be
// there twice.
const verboseCmdline = "ignore_loglevel printk.devkmsg=on systemd.show_status=no systemd.journald.forward_to_kmsg=1 " +
	"systemd.journald.max_level_kmsg=info"

// kernelTimeout is what a machine with KVM gets until its kernel speaks. It needs some seconds. Inside of some virtual
// machines KVM runs the firmware, and then nothing more comes.
const kernelTimeout = 30 * time.Second

// machine is what an image is tried on.
type machine struct {
	arch          Arch
	kvm           bool
	kvmErr        error         // why not
	kernelTimeout time.Duration // for KVM to show that it works
	uefi          *flash        // nil: started by the BIOS that QEMU has
}

// newMachine returns the fastest machine that there is here. For a disk that starts both ways it is one with UEFI, if
// that is installed.
func newMachine(arch Arch, wanted deploy.Firmware) (m machine, err error) {
	if _, err := exec.LookPath(arch.QEMUBinary()); err != nil {
		return m, fmt.Errorf("%w: there is no %s", ErrNoQEMU, arch.QEMUBinary())
	}
	m = machine{arch: arch, kernelTimeout: kernelTimeout}
	if wanted != deploy.FirmwareBIOS {
		m.uefi, err = findUEFI(firmwareDescriptorDir, arch)
		if err != nil && wanted == deploy.FirmwareUEFI {
			return m, err
		}
	}
	m.kvmErr = fmt.Errorf("this machine has no processor for %s", arch)
	if arch.isNative() {
		m.kvmErr = probeKVM("/dev/kvm")
	}
	m.kvm = m.kvmErr == nil
	return m, nil
}

// probeKVM has KVM make a machine without memory and processors. Its device can be there and make none.
func probeKVM(device string) error {
	f, err := os.OpenFile(device, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("there is no KVM here")
	}
	if err != nil {
		return fmt.Errorf("KVM does not work here: %w", err)
	}
	defer f.Close()
	const createVM = 0xae01 // KVM_CREATE_VM
	vm, err := unix.IoctlRetInt(int(f.Fd()), createVM)
	if errors.Is(err, unix.EBUSY) {
		return errors.New("another program has KVM (stop VirtualBox, if it runs)")
	}
	if err != nil {
		return fmt.Errorf("KVM does not work here: %s makes no machine: %w", device, err)
	}
	return unix.Close(vm)
}

func (m machine) firmware() deploy.Firmware {
	if m.uefi != nil {
		return deploy.FirmwareUEFI
	}
	return deploy.FirmwareBIOS
}

// cmdline is what the machine's kernel is told beside what the user says.
func (m machine) cmdline() string {
	if m.kvm {
		return verboseCmdline
	}
	return verboseCmdline + " " + EmulatedCmdline
}

// args returns QEMU's command line for a disk that it has open as its file 3.
func (m machine) args() []string {
	args := append(m.arch.CPUArgs(m.kvm),
		"-nodefaults", "-no-user-config", "-display", "none", "-machine", m.arch.MachineType(),
		"-m", strconv.Itoa(memoryMiB), "-smp", strconv.Itoa(cpus),
		"-serial", "stdio",
		"-no-reboot", // a machine that restarts has failed
		"-drive", "if=virtio,format=raw,cache=unsafe,file=/proc/self/fd/3",
		"-nic", "user,model=virtio-net-pci,restrict=on", // an address by DHCP, and nobody to talk to
		"-global", "virtio-net-pci.romfile=", // it has what starts from the network, for PCs
		"-device", "virtio-rng-pci",
	)
	if m.uefi != nil {
		args = append(args, "-drive", "if=pflash,readonly=on,"+m.uefi.Executable.drive(),
			"-drive", "if=pflash,snapshot=on,"+m.uefi.Template.drive())
	}
	return args
}

// flash is a UEFI in two parts: its code, and what its variables begin as.
type flash struct {
	Device     string
	Executable flashFile
	Template   flashFile `json:"nvram-template"`
}

type flashFile struct{ Filename, Format string }

func (f flashFile) drive() string { return "format=" + f.Format + ",file=" + f.Filename }

// findUEFI returns the first firmware that starts every boot loader, signed or not. The files are as QEMU's
// docs/interop/firmware.json says, and the first by name is the one that the distribution prefers. Debian 12 describes
// one for arm64 that it does not have.
func findUEFI(dir string, arch Arch) (*flash, error) {
	files, _ := filepath.Glob(filepath.Join(dir, "*.json")) // the pattern is right
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			return nil, fmt.Errorf("look for UEFI firmware: %w", err)
		}
		var found struct {
			Interfaces []string `json:"interface-types"`
			Mapping    flash
			Targets    []struct{ Architecture string }
			Features   []string
		}
		if err := json.Unmarshal(text, &found); err != nil {
			return nil, fmt.Errorf("look for UEFI firmware: %s: %w", name, err)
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
