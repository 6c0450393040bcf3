package smoketest

import (
	"runtime"
	"strings"
)

// Processor is one that a virtual machine can have, by Go's name; amd64 if it is empty.
type Processor string

// AMD64 and ARM64 are those that images are for.
const (
	AMD64 Processor = "amd64"
	ARM64 Processor = "arm64"
)

// processorOf returns that of an image's platform, such as linux/arm64.
func processorOf(platform string) Processor {
	if parts := strings.Split(platform, "/"); len(parts) > 1 {
		return Processor(parts[1])
	}
	return AMD64
}

// Program returns QEMU for the processor.
func (p Processor) Program() string { return "qemu-system-" + p.target() }

// target is QEMU's name for the processor.
func (p Processor) target() string {
	if p == ARM64 {
		return "aarch64"
	}
	return "x86_64"
}

// Machine returns what QEMU calls the machine that starts by UEFI.
func (p Processor) Machine() string {
	if p == ARM64 {
		return "virt"
	}
	return "q35"
}

// isHere tells whether this machine has such a processor, which KVM needs.
func (p Processor) isHere() bool {
	return p == Processor(runtime.GOARCH) || p == "" && runtime.GOARCH == "amd64"
}

// Arguments returns what QEMU is told of the processor: this machine's own, or one that is emulated.
func (p Processor) Arguments(kvm bool) []string {
	if kvm {
		return []string{"-accel", "kvm", "-cpu", "host"}
	}
	cpu := "max"
	if p == ARM64 {
		cpu = "cortex-a72" // max signs pointers, and the kernel takes four times as long to start
	}
	// An emulated processor spends most of its time on translation: a start of K3s alone fills QEMU's usual gigabyte with
	// it, and then all of it is done again.
	return []string{"-accel", "tcg,thread=multi,tb-size=2047", "-cpu", cpu}
}

// HugePages is for QEMU's environment: the C library asks for them wherever it allocates. A third of an emulated
// processor's time goes into finding translated code in one large table, nearly all of that into the host's page
// tables.
const HugePages = "GLIBC_TUNABLES=glibc.malloc.hugetlb=1"

// EmulatedCmdline spares an emulated machine half of its time, by a profile of its processor: without tsc=reliable each
// look at the clock is an exit to a device, and with timers of high resolution each short sleep of a Go program sets
// the APIC's, which is one, too. A processor that waited 20 s for a busy host is not hung.
const EmulatedCmdline = "tsc=reliable mitigations=off highres=off nohz=off psi=0 softlockup_panic=0"
