package vm

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/muster-edge/muster/deploy/smoketest"
)

// Accelerator is a QEMU accelerator.
type Accelerator string

// KVM uses hardware virtualisation; TCG emulates the CPU.
const (
	KVM Accelerator = "kvm"
	TCG Accelerator = "tcg"
)

// probeTimeout bounds the KVM probe, which takes a second if KVM works. Where it is broken, /dev/kvm opens and the
// firmware runs, but the guest then hangs.
const probeTimeout = 20 * time.Second

// probeMarker is the last message of a kernel that boots fully but has no root file system.
const probeMarker = "Kernel panic - not syncing"

var probed struct {
	sync.Mutex
	accelerator Accelerator
}

// Probe returns KVM if the kernel boots with it, and TCG otherwise. The result is cached for the process.
// MUSTER_VM_ACCEL overrides the probe.
func Probe(ctx context.Context, kernel string) (Accelerator, error) {
	probed.Lock()
	defer probed.Unlock()
	if probed.accelerator != "" {
		return probed.accelerator, nil
	}
	switch a := Accelerator(os.Getenv("MUSTER_VM_ACCEL")); a {
	case KVM, TCG:
		probed.accelerator = a
		return a, nil
	case "":
	default:
		return "", fmt.Errorf("MUSTER_VM_ACCEL is %q, want %q or %q", a, KVM, TCG)
	}
	a := TCG
	if f, err := os.OpenFile("/dev/kvm", os.O_RDWR, 0); err == nil {
		_ = f.Close() // only opened to check access
		if kernelBoots(ctx, KVM, kernel) {
			a = KVM
		}
	}
	if err := ctx.Err(); err != nil {
		return "", fmt.Errorf("probe KVM: %w", err)
	}
	probed.accelerator = a
	return a, nil
}

// kernelBoots reports whether the kernel reaches probeMarker in time.
func kernelBoots(ctx context.Context, a Accelerator, kernel string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	args := append(smoketest.AMD64.CPUArgs(a == KVM), "-nodefaults", "-display", "none", "-no-reboot", "-serial", "stdio", "-m", "256",
		"-kernel", kernel, "-append", "console=ttyS0 panic=-1")
	cmd := exec.CommandContext(ctx, smoketest.AMD64.QEMUBinary(), args...)
	dieWithParent(cmd)
	out, _ := cmd.Output() // only the output matters
	return bytes.Contains(out, []byte(probeMarker))
}
