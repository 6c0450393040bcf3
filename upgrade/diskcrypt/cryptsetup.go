package diskcrypt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/cpu"
)

// toolCommand is an external command. Keys are passed through pipes, never in files or arguments.
type toolCommand struct {
	name string
	args []string
	keys [][]byte // at firstKeyPath and secondKeyPath
}

// The paths at which a command reads its keys.
const (
	firstKeyPath  = "/proc/self/fd/3"
	secondKeyPath = "/proc/self/fd/4"
)

// toolTimeout limits every command. The slowest writes the superblocks of a large, slow disk.
const toolTimeout = 10 * time.Minute

// toolError is the error of a failed command, with its output.
type toolError struct {
	name, output string
	exitCode     int // 0 if it did not exit normally
	err          error
}

func (e *toolError) Error() string { return e.name + ": " + e.output }
func (e *toolError) Unwrap() error { return e.err }

func runTool(ctx context.Context, t toolCommand) error {
	ctx, cancel := context.WithTimeout(ctx, toolTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, t.name, t.args...)
	cmd.Env = os.Environ()
	if _, err := os.Stat("/run/udev/control"); err != nil {
		cmd.Env = append(cmd.Env, "DM_DISABLE_UDEV=1") // cryptsetup creates the device node itself
	}
	for _, key := range t.keys {
		read, write, err := os.Pipe()
		if err != nil {
			return err
		}
		defer read.Close()
		_, err = write.Write(key) // a key fits in the pipe buffer
		if err := errors.Join(err, write.Close()); err != nil {
			return err
		}
		cmd.ExtraFiles = append(cmd.ExtraFiles, read)
	}
	out, err := cmd.CombinedOutput()
	if err == nil {
		return nil
	}
	failed := &toolError{name: t.name, output: strings.Join(strings.Fields(string(out)+" "+err.Error()), " "), err: err}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		failed.exitCode = exit.ExitCode()
	}
	return failed
}

// cryptsetup runs cryptsetup non-interactively.
func (p *Partition) cryptsetup(ctx context.Context, keys [][]byte, args ...string) error {
	return p.run(ctx, toolCommand{name: "cryptsetup", args: append([]string{"--batch-mode"}, args...), keys: keys})
}

// isWrongKey reports whether cryptsetup rejected the key (exit code 2).
func isWrongKey(err error) bool {
	failed, ok := errors.AsType[*toolError](err)
	return ok && failed.exitCode == 2
}

// keyslotArgs configures the LUKS key slot. Key stretching would slow every boot, and a random key does not need it.
// cryptsetup encrypts key slots in userspace, where it supports only AES.
var keyslotArgs = []string{
	"--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "--keyslot-cipher", "aes-xts-plain64", "--keyslot-key-size", "512",
}

// Data ciphers.
var (
	aesArgs = []string{"--cipher", "aes-xts-plain64", "--key-size", "512"}
	// adiantumArgs is many times faster on a CPU without AES instructions. Android uses it for the same reason.
	adiantumArgs = []string{"--cipher", "xchacha20,aes-adiantum-plain64", "--key-size", "256"}
)

// preferredCipher returns the cipher arguments for this CPU.
func preferredCipher() []string {
	if cpu.X86.HasAES || cpu.ARM64.HasAES {
		return aesArgs
	}
	return adiantumArgs
}

// cryptoModules must be loaded explicitly, because the kernel looks for modprobe in the initramfs, which has none.
var cryptoModules = []string{
	"dm-crypt", "aesni-intel", "aes-ce-blk", "ecb", "xts", "cts", "sha512", "chacha-x86_64", "chacha-neon",
	"chacha_generic", "chacha", "nhpoly1305", "nhpoly1305-sse2", "nhpoly1305-avx2", "nhpoly1305-neon", "adiantum",
}

// loadModules loads the available cryptoModules. cryptsetup reports anything that is missing.
func (k *Keys) loadModules(ctx context.Context) {
	_ = k.run(ctx, toolCommand{name: "modprobe", args: append([]string{"--all", "--quiet"}, cryptoModules...)})
}

// format writes a LUKS header with one key slot.
func (p *Partition) format(ctx context.Context, key []byte, options ...string) error {
	format := []string{"luksFormat", "--type", "luks2", "--key-file", firstKeyPath}
	return p.cryptsetup(ctx, [][]byte{key}, slices.Concat(format, options, keyslotArgs, p.cipher, []string{p.Device})...)
}

func (p *Partition) testKey(ctx context.Context, key []byte) error {
	return p.tryKey(ctx, key, "--test-passphrase", p.Device)
}

func (p *Partition) openWith(ctx context.Context, key []byte) error {
	// Allow discards. They reveal how full the disk is, but extend the life of flash storage.
	return p.tryKey(ctx, key, "--allow-discards", p.Device, p.Name)
}

func (p *Partition) tryKey(ctx context.Context, key []byte, args ...string) error {
	args = append([]string{"open", "--type", "luks2", "--key-file", firstKeyPath}, args...)
	err := p.cryptsetup(ctx, [][]byte{key}, args...)
	if isWrongKey(err) {
		return ErrWrongKey
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", p.Device, err)
	}
	return nil
}
