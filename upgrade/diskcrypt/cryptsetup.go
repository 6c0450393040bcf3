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

// tool is a program to run, with keys that are in no file and on no command line.
type tool struct {
	name string
	args []string
	keys [][]byte // the first is /proc/self/fd/3 there
}

// firstKey is the path of the first key, for the program that gets it.
const firstKey = "/proc/self/fd/3"

// toolTime is more than any of them takes: most of it is for the superblocks of a large and slow disk.
const toolTime = 10 * time.Minute

// errTool has what a program complained about.
type errTool struct {
	name, text string
	exit       int // 0: it did not end by itself
	err        error
}

func (e *errTool) Error() string { return e.name + ": " + e.text }
func (e *errTool) Unwrap() error { return e.err }

func runTool(ctx context.Context, t tool) error {
	ctx, cancel := context.WithTimeout(ctx, toolTime)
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
	failed := &errTool{name: t.name, text: strings.Join(strings.Fields(string(out)+" "+err.Error()), " "), err: err}
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Exited() {
		failed.exit = exit.ExitCode()
	}
	return failed
}

// cryptsetup runs it in the way that asks nobody.
func (p *Partition) cryptsetup(ctx context.Context, keys [][]byte, args ...string) error {
	return p.run(ctx, tool{name: "cryptsetup", args: append([]string{"--batch-mode"}, args...), keys: keys})
}

// wrongKey tells whether cryptsetup found that a key opens nothing: its exit code 2.
func wrongKey(err error) bool {
	var failed *errTool
	return errors.As(err, &failed) && failed.exit == 2
}

// storeKey is how a key slot keeps the key of the data. What makes guessing slow would make each start slow, and nobody
// guesses a random key. cryptsetup encrypts a slot without the kernel, and knows AES alone.
var storeKey = []string{
	"--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "--keyslot-cipher", "aes-xts-plain64", "--keyslot-key-size", "512",
}

// How data are encrypted.
var (
	aes = []string{"--cipher", "aes-xts-plain64", "--key-size", "512"}
	// adiantum is many times faster on a processor without instructions for AES. Android has it for the same reason.
	adiantum = []string{"--cipher", "xchacha20,aes-adiantum-plain64", "--key-size", "256"}
)

// cipher is the one for this processor.
func cipher() []string {
	if cpu.X86.HasAES || cpu.ARM64.HasAES {
		return aes
	}
	return adiantum
}

// modules are what the kernel would load by itself if it found modprobe, which it looks for in the initramfs.
var modules = []string{
	"dm-crypt", "aesni-intel", "aes-ce-blk", "ecb", "xts", "cts", "sha512", "chacha-x86_64", "chacha-neon",
	"chacha_generic", "chacha", "nhpoly1305", "nhpoly1305-sse2", "nhpoly1305-avx2", "nhpoly1305-neon", "adiantum",
}

// loadModules loads those that there are. What is missing in the end, cryptsetup says.
func (k *Keys) loadModules(ctx context.Context) {
	_ = k.run(ctx, tool{name: "modprobe", args: append([]string{"--all", "--quiet"}, modules...)})
}

func (p *Partition) openWith(ctx context.Context, key []byte) error {
	// Discards are passed on: a thief sees how full the disk is, and flash lives longer.
	return p.tryKey(ctx, key, "--allow-discards", p.Device, p.Name)
}

func (p *Partition) tryKey(ctx context.Context, key []byte, args ...string) error {
	args = append([]string{"open", "--type", "luks2", "--key-file", firstKey}, args...)
	err := p.cryptsetup(ctx, [][]byte{key}, args...)
	if wrongKey(err) {
		return ErrNotTheKey
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", p.Device, err)
	}
	return nil
}
