package boot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
)

const (
	stageTimeout = 60 * time.Second
	// stageRetryTimeout is for the second attempt of stage rootfs, after which the machine boots without its data.
	stageRetryTimeout = 5 * time.Minute
	// fsckTimeout allows for repairing a whole disk, because an interrupted repair can make things worse. A clean file
	// system takes milliseconds.
	fsckTimeout = 2 * time.Hour
)

// errDamaged means that writing to a file system would damage it further.
var errDamaged = errors.New("the file system is damaged")

// errNoExecutable means that the image lacks a binary.
var errNoExecutable = errors.New("not in the image")

// errImageMismatch means that the running kernel was loaded from a different image than the one in the slot. This can
// happen after a power failure during a slot swap: GRUB does not replay the journal and loads the old image, whereas
// Linux replays it and finds the new image under the same name. The next boot is consistent.
var errImageMismatch = errors.New("the boot loader loaded an image that differs from the one in the slot")

// verifyImageID checks that the slot mounted at root has the given ID.
func verifyImageID(root, id string) error {
	data, err := os.ReadFile(root + "/usr/lib/muster/image/image.json")
	if err != nil {
		return fmt.Errorf("read the slot's image ID: %w", err)
	}
	var inside struct {
		ID string `json:"id"`
	}
	if err := json.Unmarshal(data, &inside); err != nil {
		return fmt.Errorf("read the slot's image ID: %w", err)
	}
	if inside.ID != id {
		return fmt.Errorf("%w: loaded %.12s, slot contains %.12s", errImageMismatch, id, inside.ID)
	}
	return nil
}

// chrootRunner runs the image's binaries in a chroot.
type chrootRunner struct {
	*console
	watchdog *watchdog
	root     string // where the image is mounted
	muster   string // /usr/bin/muster, except in tests
}

// run runs the first of names that exists in the image. It pings the watchdog for up to d.
func (r *chrootRunner) run(d time.Duration, names []string, args ...string) (string, error) {
	i := slices.IndexFunc(names, func(name string) bool {
		info, err := os.Stat(r.root + name)
		return err == nil && info.Mode().IsRegular()
	})
	if i < 0 {
		return "", fmt.Errorf("%s: %w", names[0], errNoExecutable)
	}
	name := names[i]
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	var out strings.Builder
	cmd := r.command(ctx, name, args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	err := r.watchdog.keepAlive(d, cmd.Run) // if it cannot be killed, the watchdog fires
	if ctx.Err() != nil {
		err = fmt.Errorf("timed out after %s", d)
	}
	if err != nil {
		err = fmt.Errorf("run %s: %w", strings.Join(append([]string{name}, args...), " "), err)
	}
	return out.String(), err
}

// command returns a command that runs in the chroot. Its process group is terminated when ctx is done.
func (r *chrootRunner) command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = "/"
	cmd.Env = initEnvironment
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: r.root, Setpgid: true}
	// A stage's commands have process groups of their own. On SIGTERM, muster kills them, so that none overlaps a retry.
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = 3 * time.Second // until SIGKILL; also, a grandchild may hold the output open
	cmd.Err = nil                   // the name is looked up in the image, not here
	return cmd
}

// runStage runs a cloud-config stage. It logs the output only on failure.
func (r *chrootRunner) runStage(name string, timeout time.Duration) error {
	out, err := r.run(timeout, []string{r.muster}, "config", "stages", "run", name)
	if err != nil {
		r.logf("stage %s: %s", name, tail(out))
		return fmt.Errorf("stage %s: %w", name, err)
	}
	return nil
}

// fsck repairs a file system. If the safe repairs (-p) are not enough, it forces the rest: the machine is unattended,
// and losing some files is better than losing all state. It returns an error after a forced repair, which wraps
// errDamaged if the file system must not be written to.
//
// Exit codes, from e2fsck(8): below 4, the file system is clean; 4 needs manual intervention; 8 is a bad superblock,
// whose backups -p does not try.
func (r *chrootRunner) fsck(device string) error {
	e2fsck := []string{"/usr/sbin/e2fsck", "/sbin/e2fsck"}
	out, err := r.run(fsckTimeout, e2fsck, "-p", device)
	switch code := exitCode(err); {
	case errors.Is(err, errNoExecutable):
		return nil // mounting replays the journal
	case code == 4, code == 8:
		r.logf("%s: %s", device, tail(out))
		r.logf("repairing the damaged file system on %s; this can take up to several hours, do not power off", device)
		out, err = r.run(fsckTimeout, e2fsck, "-f", "-y", device)
		r.logf("%s: %s", device, tail(out))
		if code := exitCode(err); code < 0 || code >= 4 {
			return fmt.Errorf("check %s: %w and cannot be repaired: %w", device, errDamaged, err)
		}
		return fmt.Errorf("check %s: the file system was damaged and has been repaired; files may be missing: %s",
			device, tail(out))
	case code > 0 && code < 4:
		r.logf("%s: repaired: %s", device, tail(out))
		return nil
	case err != nil:
		r.logf("%s: %s", device, tail(out))
		return fmt.Errorf("check %s: %w", device, err)
	}
	return nil
}

// exitCode returns the exit code in the error of a command, or -1 if the process did not exit normally.
func exitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	if err != nil {
		return -1
	}
	return 0
}

// tail returns the end of a command's output as one line.
func tail(out string) string {
	out = strings.TrimSpace(out)
	const limit = 600
	if len(out) > limit {
		out = "…" + strings.ToValidUTF8(out[len(out)-limit:], "")
	}
	return strings.ReplaceAll(out, "\n", "; ")
}
