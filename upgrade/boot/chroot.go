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
	// fsckTimeout is for a whole disk that is to be repaired, as one that is half repaired may be worse than before;
	// a clean file system takes milliseconds.
	fsckTimeout = 2 * time.Hour
)

// errDamaged says that a file system would lose more if it were written to.
var errDamaged = errors.New("the file system is damaged")

// errNoExecutable says that the image lacks a program.
var errNoExecutable = errors.New("not in the image")

// errImageMismatch says that the kernel that runs is not the slot's. GRUB reads no journal: after a power cut in the swap
// of an upgrade it may find the old image under a name that, once mounting has replayed the journal, is the new one's.
// The next start sees what is mounted now.
var errImageMismatch = errors.New("the boot loader started another image than the slot holds")

// verifyImageID checks the id that a slot has inside.
func verifyImageID(root, id string) error {
	data, err := os.ReadFile(root + "/usr/lib/muster/image/image.json")
	if err != nil {
		return fmt.Errorf("read the slot's identity: %w", err)
	}
	var inside struct {
		ID string `json:"id"`
	}
	if err := json.Unmarshal(data, &inside); err != nil {
		return fmt.Errorf("read the slot's identity: %w", err)
	}
	if inside.ID != id {
		return fmt.Errorf("%w: %.12s and %.12s", errImageMismatch, id, inside.ID)
	}
	return nil
}

// chrootRunner are those of the image, which run in it.
type chrootRunner struct {
	*console
	watchdog *watchdog
	root     string // where the image is mounted
	muster   string // /usr/bin/muster but in tests
}

// run runs the first of the programs that the image has. The watchdog is pinged meanwhile: the deadline is the limit
// here.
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
	err := r.watchdog.keepAlive(d, cmd.Run) // one that cannot be killed ends with the machine
	if ctx.Err() != nil {
		err = fmt.Errorf("not done after %s", d)
	}
	if err != nil {
		err = fmt.Errorf("run %s: %w", strings.Join(append([]string{name}, args...), " "), err)
	}
	return out.String(), err
}

// command is a program that runs in the image, with all that it starts, until ctx ends.
func (r *chrootRunner) command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = "/"
	cmd.Env = initEnvironment
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: r.root, Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // a grandchild may hold the output open
	cmd.Err = nil               // the name is looked up in the image, not here
	return cmd
}

// runStage runs a stage of the cloud-config. What it prints is shown only when it fails.
func (r *chrootRunner) runStage(name string) error {
	out, err := r.run(stageTimeout, []string{r.muster}, "stages", "run", name)
	if err != nil {
		r.logf("stage %s: %s", name, tail(out))
		return fmt.Errorf("stage %s: %w", name, err)
	}
	return nil
}

// fsck repairs a file system: what is safe to repair, and the rest, too, where that is not enough, as nobody is
// there to be asked and a machine without its state is worth less than one that lacks files. Then it says so in an
// error, which is errDamaged if the file system is not to be written to. The exit codes are e2fsck(8)'s: below 4
// the file system is clean afterwards, 4 is what a person would have to decide, and 8 a superblock of which -p does
// not try the backups.
func (r *chrootRunner) fsck(device string) error {
	e2fsck := []string{"/usr/sbin/e2fsck", "/sbin/e2fsck"}
	out, err := r.run(fsckTimeout, e2fsck, "-p", device)
	switch code := exitCode(err); {
	case errors.Is(err, errNoExecutable):
		return nil // mounting replays the journal
	case code == 4, code == 8:
		r.logf("%s: %s", device, tail(out))
		r.logf("%s is damaged and is repaired now, which takes from seconds to hours; leave the power on", device)
		out, err = r.run(fsckTimeout, e2fsck, "-f", "-y", device)
		r.logf("%s: %s", device, tail(out))
		if code := exitCode(err); code < 0 || code >= 4 {
			return fmt.Errorf("check %s: %w, and cannot be repaired: %w", device, errDamaged, err)
		}
		return fmt.Errorf("check %s: it was damaged, and files may be missing since: %s", device, tail(out))
	case code > 0 && code < 4:
		r.logf("%s: repaired: %s", device, tail(out))
		return nil
	case err != nil:
		r.logf("%s: %s", device, tail(out))
		return fmt.Errorf("check %s: %w", device, err)
	}
	return nil
}

// exitCode returns the exit code in the result of running a program, or -1 if the program did not exit by itself.
func exitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	if err != nil {
		return -1
	}
	return 0
}

// tail is the end of a program's output, in one line.
func tail(out string) string {
	out = strings.TrimSpace(out)
	const limit = 600
	if len(out) > limit {
		out = "…" + strings.ToValidUTF8(out[len(out)-limit:], "")
	}
	return strings.ReplaceAll(out, "\n", "; ")
}
