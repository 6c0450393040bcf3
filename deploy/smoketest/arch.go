package smoketest

import (
	"cmp"
	"runtime"
	"strings"
)

// Arch is one that a virtual machine can have, by Go's name; amd64 if it is empty.
type Arch string

// AMD64 and ARM64 are those that images are for.
const (
	AMD64 Arch = "amd64"
	ARM64 Arch = "arm64"
)

// archOf returns that of an image's platform, such as linux/arm64.
func archOf(platform string) Arch {
	if parts := strings.Split(platform, "/"); len(parts) > 1 {
		return Arch(parts[1])
	}
	return AMD64
}

// QEMUBinary returns QEMU for the processor.
func (a Arch) QEMUBinary() string { return "qemu-system-" + a.target() }

// target is QEMU's name for the processor.
func (a Arch) target() string {
	if a == ARM64 {
		return "aarch64"
	}
	return "x86_64"
}

// MachineType returns what QEMU calls the machine that starts by UEFI.
func (a Arch) MachineType() string {
	if a == ARM64 {
		return "virt"
	}
	return "q35"
}

// isNative tells whether this machine has such a processor, which KVM needs.
func (a Arch) isNative() bool { return cmp.Or(a, AMD64) == Arch(runtime.GOARCH) }

// CPUArgs returns what QEMU is told of the processor: this machine's own, or one that is emulated.
func (a Arch) CPUArgs(kvm bool) []string {
	if kvm {
		return []string{"-accel", "kvm", "-cpu", "host"}
	}
	cpu := "max"
	if a == ARM64 {
		cpu = "cortex-a72" // max signs pointers, and the kernel takes four times as long to start
	}
	// An emulated processor spends most of its time on translation: a start of K3s alone fills QEMU's usual gigabyte with
	// it, and then all of it is done again.
	return []string{"-accel", "tcg,thread=multi,tb-size=2047", "-cpu", cpu}
}

// HugePagesEnv is for QEMU's environment: the C library asks for them wherever it allocates. A third of an emulated
// processor's time goes into finding translated code in one large table, nearly all of that into the host's page
// tables.
const HugePagesEnv = "GLIBC_TUNABLES=glibc.malloc.hugetlb=1"

// EmulatedCmdline spares an emulated machine half of its time, by a profile of its processor: without tsc=reliable each
// look at the clock is an exit to a device, and with timers of high resolution each short sleep of a Go program sets
// the APIC's, which is one, too. A processor that waited 20 s for a busy host is not hung.
const EmulatedCmdline = "tsc=reliable mitigations=off highres=off nohz=off psi=0 softlockup_panic=0"
