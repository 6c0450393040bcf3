package diskcrypt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/cpu"
)

// toolCommand is a program to run, with keys that are in no file and on no command line.
type toolCommand struct {
	name string
	args []string
	keys [][]byte // the first is /proc/self/fd/3 there
}

// firstKeyPath is the path of the first key, for the program that gets it.
const firstKeyPath = "/proc/self/fd/3"

// toolTimeout is more than any of them takes: most of it is for the superblocks of a large and slow disk.
const toolTimeout = 10 * time.Minute

// toolError has what a program complained about.
type toolError struct {
	name, output string
	exitCode     int // 0: it did not end by itself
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
		cmd.Env = append(cmd.Env, "DM_DISABLE_UDEV=1") // cryptsetup makes the device itself, and waits for nobody
	}
	for _, key := range t.keys {
		read, write, err := os.Pipe()
		if err != nil {
			return err
		}
		defer read.Close()
		_, err = write.Write(key) // a pipe holds more than any key has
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

// cryptsetup runs it in the way that asks nobody.
func (p *Partition) cryptsetup(ctx context.Context, keys [][]byte, args ...string) error {
	return p.run(ctx, toolCommand{name: "cryptsetup", args: append([]string{"--batch-mode"}, args...), keys: keys})
}

// isWrongKey tells whether cryptsetup found that a key opens nothing: its exit code 2.
func isWrongKey(err error) bool {
	failed, ok := errors.AsType[*toolError](err)
	return ok && failed.exitCode == 2
}

// keyslotArgs is how a key slot keeps the key of the data. What makes guessing slow would make each start slow, and nobody
// guesses a random key. cryptsetup encrypts a slot without the kernel, and knows AES alone.
var keyslotArgs = []string{
	"--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "--keyslot-cipher", "aes-xts-plain64", "--keyslot-key-size", "512",
}

// How data are encrypted.
var (
	aesArgs = []string{"--cipher", "aes-xts-plain64", "--key-size", "512"}
	// adiantumArgs is many times faster on a processor without instructions for AES. Android has it for the same reason.
	adiantumArgs = []string{"--cipher", "xchacha20,aes-adiantum-plain64", "--key-size", "256"}
)

// preferredCipher is the one for this processor.
func preferredCipher() []string {
	if cpu.X86.HasAES || cpu.ARM64.HasAES {
		return aesArgs
	}
	return adiantumArgs
}

// cryptoModules are what the kernel would load by itself if it found modprobe, which it looks for in the initramfs.
var cryptoModules = []string{
	"dm-crypt", "aesni-intel", "aes-ce-blk", "ecb", "xts", "cts", "sha512", "chacha-x86_64", "chacha-neon",
	"chacha_generic", "chacha", "nhpoly1305", "nhpoly1305-sse2", "nhpoly1305-avx2", "nhpoly1305-neon", "adiantum",
}

// loadModules loads those that there are. What is missing in the end, cryptsetup says.
func (k *Keys) loadModules(ctx context.Context) {
	_ = k.run(ctx, toolCommand{name: "modprobe", args: append([]string{"--all", "--quiet"}, cryptoModules...)})
}

func (p *Partition) openWith(ctx context.Context, key []byte) error {
	// Discards are passed on: a thief sees how full the disk is, and flash lives longer.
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
