package vm

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/deploy/smoketest"
)

// Firmware is what starts the boot loader.
type Firmware string

// The firmware that QEMU has: SeaBIOS on the PC of 1996, and OVMF on a Q35.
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
	// Name tells machines apart in logs. Default "vm".
	Name string
	// Disk is a qcow2 file that the machine writes to (NewOverlay). Not needed with Kernel.
	Disk string
	// SectorSize of Disk in bytes is 512 when 0. With 4096 no BIOS starts from it.
	SectorSize int
	// ExtraDisks are further disks, raw or qcow2 by their name's end.
	ExtraDisks []string
	// CD is the image of a CD in the machine's drive. It is started where no disk starts.
	CD string
	// Arch is AMD64 when empty. ARM64 is emulated.
	Arch smoketest.Arch
	// Firmware is BIOS when empty; for ARM64 it is UEFI.
	Firmware Firmware
	// BootOrder is what the firmware tries, as QEMU's -boot order: "c" the disk, "n" the network. Without it no firmware
	// tries the network. UEFI has an order of its own, the disk first.
	BootOrder string
	// Kernel, Initrd and Append boot a kernel without disk and boot loader.
	Kernel, Initrd, Append string
	// MemoryMiB is 1024 when 0; CPUs 2.
	MemoryMiB, CPUs int
	// Network is the segment that the machine is on; nil means no network card.
	Network *Network
	// MAC is the card's address; the next of its network when empty.
	MAC string
	// Script runs in the guest before its agent, as HookName says.
	Script string
	// Files are further fw_cfg files, by name, e.g. "opt/muster/token".
	Files map[string]string
	// MaxResets is how often a machine that resets is started again. Default 12; less than 0 means not once.
	MaxResets int
	// LogDir gets the console's log. Default: the environment's MUSTER_VM_LOGS, else a folder that Close removes.
	LogDir string
	// ClockOffset is how far the machine's clock is ahead of this machine's when its power comes on.
	ClockOffset time.Duration
	// EchoBytes is how many of the bytes that each start prints first come back on the serial line, as from a modem.
	EchoBytes int
	// TPM gives the machine a TPM 2.0.
	TPM bool
	// Snapshot is the snapshot of Disk (Machine.Save) to go on from in place of the first boot.
	Snapshot string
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
		return o, fmt.Errorf("firmware is %q: not %q, %q or %q", o.Firmware, BIOS, UEFI, SecureUEFI)
	}
	if o.Disk == "" && o.Kernel == "" {
		return o, errors.New("neither a disk nor a kernel to boot")
	}
	if o.MAC != "" {
		if _, err := net.ParseMAC(o.MAC); err != nil {
			return o, fmt.Errorf("MAC: %w", err)
		}
	}
	return o, nil
}

// firmwareFiles returns the UEFI of Debian's packages: ovmf, for flash of 4 MiB, and qemu-efi-aarch64.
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
	if o.Firmware != BIOS {
		machineType := o.Arch.MachineType()
		if o.Firmware == SecureUEFI { // variables that the system cannot write by itself
			machineType += ",smm=on"
			args = append(args, "-global", "driver=cfi.pflash01,property=secure,value=on")
		}
		args = append(args, "-machine", machineType,
			"-drive", "if=pflash,format=raw,readonly=on,file="+p.code,
			"-drive", "if=pflash,format=raw,file="+p.vars)
	} else {
		args = append(args, "-machine", "pc")
	}
	args = append(
		args, "-m", strconv.Itoa(o.MemoryMiB), "-smp", strconv.Itoa(o.CPUs), "-name", strings.ReplaceAll(o.Name, ",", ",,"),
		"-serial", "stdio",
		"-chardev", "socket,id=monitor,path="+p.monitor, "-mon", "chardev=monitor,mode=control",
		"-device", "virtio-serial-pci",
		"-chardev", "socket,id=agent,path="+p.agent, "-device", "virtserialport,chardev=agent,name="+portName,
		"-device", "virtio-rng-pci",
		"-fw_cfg", "name="+HookName+",file="+p.hook,
	)
	for _, name := range sortedKeys(p.files) {
		args = append(args, "-fw_cfg", "name="+name+",file="+p.files[name])
	}
	switch {
	case o.Disk == "":
	case o.SectorSize == 0:
		args = append(args, "-drive", "if=virtio,format=qcow2,file="+o.Disk)
	default:
		args = append(args, "-drive", "if=none,id=disk,format=qcow2,file="+o.Disk, "-device",
			fmt.Sprintf("virtio-blk-pci,drive=disk,logical_block_size=%d,physical_block_size=%[1]d", o.SectorSize))
	}
	for _, disk := range o.ExtraDisks {
		args = append(args, "-drive", "if=virtio,format="+diskFormat(disk)+",file="+disk)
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
		nic := "virtio-net-pci,netdev=net0,"
		if !strings.Contains(o.BootOrder, "n") {
			nic += "romfile=," // it has what starts from the network
		}
		args = append(args, "-netdev", "tap,id=net0,ifname="+tap+",script=no,downscript=no", "-device", nic+"mac="+o.MAC)
	}
	if o.BootOrder != "" {
		// A BIOS that finds nothing begins anew, as those of many machines do. QEMU's halts unless it is told a time, in ms.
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
	return args
}

func diskFormat(path string) string {
	if filepath.Ext(path) == ".qcow2" {
		return "qcow2"
	}
	return "raw"
}

// stopTimeout is what a machine gets to power itself off, and a killed QEMU to be gone.
const stopTimeout = time.Minute
