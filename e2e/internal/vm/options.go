package vm

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/deploy/smoketest"
)

// Firmware is the type of a machine's firmware.
type Firmware string

// The supported firmware: SeaBIOS on QEMU's 1996 PC, and OVMF on Q35.
const (
	BIOS Firmware = "bios"
	UEFI Firmware = "uefi"
	// SecureUEFI has Secure Boot on, with Microsoft's keys.
	SecureUEFI Firmware = "uefi-secure"
)

// HookName is the fw_cfg file that the image's test variant runs as a shell script once its system is up.
const HookName = "opt/muster/run"

// portName is the virtio port that the guest's agent reads.
const portName = "muster.e2e"

// Options describe a machine.
type Options struct {
	// Name identifies the machine in logs. Default "vm".
	Name string
	// Disk is a qcow2 file that the machine writes to (NewOverlay). Not needed with Kernel.
	Disk string
	// Controller is Disk's controller. Default Virtio.
	Controller Controller
	// SectorSize is Disk's sector size in bytes. Default 512. A BIOS cannot boot from 4096.
	SectorSize int
	// ExtraDisks are additional disks, raw or qcow2 according to their extension.
	ExtraDisks []string
	// Drives are additional drives that come before Disk on the PCI bus, so that firmware prefers them.
	Drives []Drive
	// CD is an ISO image for the CD drive. It boots if no disk does.
	CD string
	// Arch is AMD64 when empty. ARM64 is emulated.
	Arch smoketest.Arch
	// Firmware is BIOS when empty; for ARM64 it is UEFI.
	Firmware Firmware
	// BootOrder is QEMU's -boot order: "c" for the disk, "n" for the network. Network boot is disabled without "n".
	// UEFI uses its own order, disk first.
	BootOrder string
	// Kernel, Initrd and Append boot a kernel without disk and boot loader.
	Kernel, Initrd, Append string
	// MemoryMiB is 1024 when 0; CPUs 2.
	MemoryMiB, CPUs int
	// Network is the segment to attach to; nil means no NIC.
	Network *Network
	// NIC is the QEMU device on Network, such as "e1000e" or USBNIC. Default "virtio-net-pci".
	NIC string
	// MAC is the NIC's address. If empty, the network assigns one.
	MAC string
	// Script runs in the guest before the agent; see HookName.
	Script string
	// Files are further fw_cfg files, by name, e.g. "opt/muster/token".
	Files map[string]string
	// MaxResets limits the restarts after a reset. Default 12; negative means none.
	MaxResets int
	// LogDir receives the console log. Default: MUSTER_VM_LOGS, else a directory that Close removes.
	LogDir string
	// ClockOffset is how far the guest's clock is ahead of the host's at power-on.
	ClockOffset time.Duration
	// EchoBytes is how many initial output bytes of each boot are echoed to the serial input, as by a modem.
	EchoBytes int
	// NoSerial removes the serial port. The console then stays empty.
	NoSerial bool
	// TPM gives the machine a TPM 2.0.
	TPM bool
	// Snapshot names a snapshot of Disk (Machine.Save) to resume from instead of the first boot.
	Snapshot string
	// Args are further arguments for QEMU, such as "-device", "i6300esb" or "-machine", "i8042=off".
	Args []string
}

const (
	defaultMemoryMiB = 1024
	defaultCPUs      = 2
	defaultMaxResets = 12
)

func (o Options) withDefaults() (Options, error) {
	if o.Name == "" {
		o.Name = "vm"
	}
	if o.Arch == smoketest.ARM64 {
		o.Firmware = UEFI
	}
	if o.Firmware == "" {
		o.Firmware = BIOS
	}
	if o.MemoryMiB == 0 {
		o.MemoryMiB = defaultMemoryMiB
	}
	if o.CPUs == 0 {
		o.CPUs = defaultCPUs
	}
	if o.MaxResets == 0 {
		o.MaxResets = defaultMaxResets
	}
	if o.Firmware != BIOS && o.Firmware != UEFI && o.Firmware != SecureUEFI {
		return o, fmt.Errorf("firmware is %q, want %q, %q or %q", o.Firmware, BIOS, UEFI, SecureUEFI)
	}
	if o.Disk == "" && o.Kernel == "" {
		return o, errors.New("neither a disk nor a kernel to boot")
	}
	if o.MAC != "" {
		if _, err := net.ParseMAC(o.MAC); err != nil {
			return o, fmt.Errorf("MAC: %w", err)
		}
	}
	for _, d := range o.drives() {
		if err := d.validate(); err != nil {
			return o, err
		}
	}
	return o, nil
}

// drives returns all drives but the CD, in the order of their PCI addresses.
func (o Options) drives() []Drive {
	all := slices.Clone(o.Drives)
	if o.Disk != "" {
		all = append(all, Drive{File: o.Disk, Controller: o.Controller, SectorSize: o.SectorSize})
	}
	for _, file := range o.ExtraDisks {
		all = append(all, Drive{File: file})
	}
	return all
}

// firmwareFiles returns the UEFI images from Debian's packages ovmf (4 MiB flash) and qemu-efi-aarch64.
func (o Options) firmwareFiles() (code, vars string) {
	if o.Arch == smoketest.ARM64 {
		return "/usr/share/AAVMF/AAVMF_CODE.fd", "/usr/share/AAVMF/AAVMF_VARS.fd"
	}
	if o.Firmware == SecureUEFI {
		return "/usr/share/OVMF/OVMF_CODE_4M.ms.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"
	}
	return "/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd"
}

// paths are the files that connect a running machine to its harness.
type paths struct {
	hook, monitor, agent, vars, code, tpm string
	files                                 map[string]string
}

// qemuArgs returns QEMU's command line for a machine; tap is empty without a network.
func qemuArgs(o Options, a Accelerator, p paths, tap string) []string {
	args := append([]string{"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"},
		o.Arch.CPUArgs(a == KVM)...)
	if a != KVM && o.Arch != smoketest.ARM64 {
		// Emulated AVX2 is slower than scalar code: SHA-256, which is most of an installation, takes 60% longer.
		// With ERMS the guest copies memory byte by byte, and LA57 adds a level to each page table walk.
		for _, feature := range []string{"avx2", "erms", "la57"} {
			args = append(args, "-global", "x86_64-cpu."+feature+"=off")
		}
	}
	if o.Firmware != BIOS {
		machineType := o.Arch.MachineType()
		if o.Firmware == SecureUEFI { // protect the UEFI variables from the OS
			machineType += ",smm=on"
			args = append(args, "-global", "driver=cfi.pflash01,property=secure,value=on")
		}
		args = append(args, "-machine", machineType,
			"-drive", "if=pflash,format=raw,readonly=on,file="+p.code,
			"-drive", "if=pflash,format=raw,file="+p.vars)
	} else {
		args = append(args, "-machine", "pc")
	}
	serial := "stdio"
	if o.NoSerial {
		serial = "none"
	}
	args = append(
		args, "-m", strconv.Itoa(o.MemoryMiB), "-smp", strconv.Itoa(o.CPUs), "-name", strings.ReplaceAll(o.Name, ",", ",,"),
		"-serial", serial,
		"-chardev", "socket,id=monitor,path="+p.monitor, "-mon", "chardev=monitor,mode=control",
		"-device", "virtio-serial-pci",
		"-chardev", "socket,id=agent,path="+p.agent, "-device", "virtserialport,chardev=agent,name="+portName,
		"-device", "virtio-rng-pci",
		"-fw_cfg", "name="+HookName+",file="+p.hook,
	)
	for _, name := range sortedKeys(p.files) {
		args = append(args, "-fw_cfg", "name="+name+",file="+p.files[name])
	}
	if o.CD != "" {
		args = append(args, "-device", "virtio-scsi-pci", "-device", "scsi-cd,drive=cd",
			"-drive", "if=none,id=cd,media=cdrom,readonly=on,format=raw,file="+o.CD)
	}
	if o.TPM {
		args = append(args, "-chardev", "socket,id=tpm,path="+p.tpm, "-tpmdev", "emulator,id=tpm0,chardev=tpm",
			"-device", "tpm-crb,tpmdev=tpm0")
	}
	if tap != "" {
		args = append(args, nicArgs(o, tap)...)
	}
	for i, d := range o.drives() {
		args = append(args, d.args("disk"+strconv.Itoa(i))...)
	}
	if o.BootOrder != "" {
		// Many BIOSes reboot if nothing is bootable. QEMU's halts unless it has a timeout, in ms.
		args = append(args, "-boot", "order="+o.BootOrder+",reboot-timeout=5000")
	}
	if o.Kernel != "" {
		args = append(args, "-kernel", o.Kernel, "-append", o.Append)
		if o.Initrd != "" {
			args = append(args, "-initrd", o.Initrd)
		}
	}
	if o.ClockOffset != 0 {
		args = append(args, "-rtc", "base="+time.Now().Add(o.ClockOffset).UTC().Format("2006-01-02T15:04:05"))
	}
	if o.Snapshot != "" {
		args = append(args, "-loadvm", o.Snapshot)
	}
	return append(args, o.Args...)
}

func diskFormat(path string) string {
	if filepath.Ext(path) == ".qcow2" {
		return "qcow2"
	}
	return "raw"
}

// stopTimeout bounds a machine's power-off and the exit of a killed QEMU.
const stopTimeout = time.Minute
