package vm

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// startTPM runs a TPM emulator on a socket, with its state in the same directory. It exits when QEMU disconnects.
func startTPM(ctx context.Context, socket string) error {
	dir := filepath.Dir(socket)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	_ = os.Remove(socket) // left by the previous boot
	cmd := exec.Command("swtpm", "socket", "--tpm2", "--tpmstate", "dir="+dir, "--ctrl", "type=unixio,path="+socket,
		"--flags", "startup-clear", "--terminate")
	dieWithParent(cmd)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start swtpm: %w", err)
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		if _, err := os.Stat(socket); err == nil {
			return nil
		}
		select {
		case err := <-exited:
			return fmt.Errorf("swtpm exited: %v", err) //nolint:errorlint // only for people
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// ClearTPM erases the TPM's keys, as its firmware menu would. The machine must be off.
func (m *Machine) ClearTPM() error { return os.RemoveAll(filepath.Dir(m.paths().tpm)) }
