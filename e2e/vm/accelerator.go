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

// Accelerator is what runs the guest's instructions.
type Accelerator string

// KVM uses the processor's virtualisation, TCG emulates.
const (
	KVM Accelerator = "kvm"
	TCG Accelerator = "tcg"
)

// probeTimeout is what a guest gets to show that KVM works. It needs one second where it does. Where it does not, /dev/kvm
// opens and the firmware runs, and then nothing more comes.
const probeTimeout = 20 * time.Second

// probeMarker is the last thing that a kernel without a root file system says: it went through all of its own start.
const probeMarker = "Kernel panic - not syncing"

var probed struct {
	sync.Mutex
	accelerator Accelerator
}

// Probe tells whether KVM works here, by booting the kernel with it; once in a process. MUSTER_VM_ACCEL
// answers in its place.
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
		return "", fmt.Errorf("MUSTER_VM_ACCEL is %q: not %q or %q", a, KVM, TCG)
	}
	a := TCG
	if f, err := os.OpenFile("/dev/kvm", os.O_RDWR, 0); err == nil {
		_ = f.Close() // only looked at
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

// kernelBoots tells whether the kernel comes to its end in time.
func kernelBoots(ctx context.Context, a Accelerator, kernel string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	args := append(smoketest.AMD64.CPUArgs(a == KVM), "-nodefaults", "-display", "none", "-no-reboot", "-serial", "stdio", "-m", "256",
		"-kernel", kernel, "-append", "console=ttyS0 panic=-1")
	cmd := exec.CommandContext(ctx, smoketest.AMD64.QEMUBinary(), args...)
	dieWithParent(cmd)
	out, _ := cmd.Output() // what it printed is the answer, however it ended
	return bytes.Contains(out, []byte(probeMarker))
}
