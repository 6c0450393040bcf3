package smoketest

import (
	"cmp"
	"runtime"
	"strings"
)

// Arch is a virtual machine's architecture, as a GOARCH value. Empty means amd64.
type Arch string

// The supported architectures.
const (
	AMD64 Arch = "amd64"
	ARM64 Arch = "arm64"
)

// archOf returns the architecture of an image platform such as linux/arm64.
func archOf(platform string) Arch {
	if parts := strings.Split(platform, "/"); len(parts) > 1 {
		return Arch(parts[1])
	}
	return AMD64
}

// QEMUBinary returns the name of the QEMU executable for the architecture.
func (a Arch) QEMUBinary() string { return "qemu-system-" + a.target() }

// target returns QEMU's name for the architecture.
func (a Arch) target() string {
	if a == ARM64 {
		return "aarch64"
	}
	return "x86_64"
}

// MachineType returns the QEMU machine type that supports UEFI boot.
func (a Arch) MachineType() string {
	if a == ARM64 {
		return "virt"
	}
	return "q35"
}

// isNative reports whether a is the host architecture, which KVM requires.
func (a Arch) isNative() bool { return cmp.Or(a, AMD64) == Arch(runtime.GOARCH) }

// CPUArgs returns QEMU's accelerator and CPU arguments, for KVM or for emulation.
func (a Arch) CPUArgs(kvm bool) []string {
	if kvm {
		return []string{"-accel", "kvm", "-cpu", "host"}
	}
	cpu := "max"
	if a == ARM64 {
		cpu = "cortex-a72" // max has pointer authentication, which makes the kernel boot four times slower
	}
	// Emulation spends most of its time translating code. Starting K3s alone fills QEMU's default 1 GB translation
	// cache, after which everything is translated again.
	return []string{"-accel", "tcg,thread=multi,tb-size=2047", "-cpu", cpu}
}

// HugePagesEnv makes glibc use huge pages for QEMU's allocations. A third of emulation time goes into looking up
// translated code in one large table, nearly all of it in host page table walks.
const HugePagesEnv = "GLIBC_TUNABLES=glibc.malloc.hugetlb=1"

// EmulatedCmdline holds kernel arguments that halve an emulated machine's CPU time, according to a profile. Without
// tsc=reliable, every clock read exits to a device. With high-resolution timers, every short sleep in a Go program sets
// the APIC timer, which also exits. A CPU that waited 20 s for a busy host must not cause a soft lockup panic.
// QEMU 7.2 can corrupt EFLAGS in CMPXCHG16B, which the kernel's allocator uses unless cx16 is cleared.
// On a busy host, udev can find the serial port after systemd's default of 90 s, and the port then has no login prompt.
const EmulatedCmdline = "tsc=reliable mitigations=off highres=off nohz=off psi=0 softlockup_panic=0 clearcpuid=cx16 " +
	"systemd.default_device_timeout_sec=300"
