package screen

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
)

// muster-screen.service removes both files when it stops, for whatever reason.
const (
	issuePath = "/run/issue.d/muster.issue"
	// timePath is read only on virtual terminals (getty@.service.d), so a serial console prints only changes.
	timePath = "/run/muster/time.issue"
)

// timeInterval is how often the time is redrawn. It shows that the machine has not frozen.
const timeInterval = time.Minute

// Getty shows a text above all login prompts. The zero value is ready to use.
type Getty struct {
	root string // prepended to every path; empty except in tests

	text      string
	writtenAt time.Time
	wasStale  bool
}

// Show implements [Display].
func (g *Getty) Show(ctx context.Context, text string) error {
	// agetty ignores reloads from the first key until Enter, and pressing a key is the first thing that people try.
	// Someone who is typing their name has until the second call.
	isStale := g.isStale()
	if isStale && g.wasStale {
		g.restartPrompt()
	}
	g.wasStale = isStale && !g.wasStale

	if text == g.text && time.Since(g.writtenAt) < timeInterval {
		return nil
	}
	g.text = text
	g.writtenAt = time.Now()
	for path, content := range map[string]string{issuePath: text, timePath: g.timeLine() + "\n"} {
		if _, err := durable.WriteIfChanged(g.root+path, []byte(content), 0o644); err != nil {
			return err
		}
	}
	if err := exec.CommandContext(ctx, g.root+"/sbin/agetty", "--reload").Run(); err != nil {
		return fmt.Errorf("reload the login prompts: %w", err)
	}
	return nil
}

func (g *Getty) timeLine() string {
	return fmt.Sprintf("%-*s%s", labelWidth, "Updated", g.writtenAt.Format("2006-01-02 15:04:05 MST"))
}

// isStale reports whether the visible virtual terminal lacks the last update; see vcs(4).
func (g *Getty) isStale() bool {
	return g.text != "" && !strings.Contains(g.read("/dev/vcs"), g.timeLine())
}

// restartPrompt ends the agetty on the visible virtual terminal, and systemd starts another. It leaves a login session
// alone, and also a getty that an image has configured differently.
func (g *Getty) restartPrompt() {
	tty := strings.TrimSpace(g.read("/sys/class/tty/tty0/active"))
	processes := g.read("/sys/fs/cgroup/system.slice/system-getty.slice/getty@" + tty + ".service/cgroup.procs")
	for process := range strings.FieldsSeq(processes) {
		if pid, err := strconv.Atoi(process); err == nil && strings.Contains(g.read("/proc/"+process+"/cmdline"), timePath) {
			resumeOutput(g.root + "/dev/" + tty)
			_ = unix.Kill(pid, unix.SIGTERM) // it may have exited
		}
	}
}

// resumeOutput undoes Scroll Lock and Ctrl-S, if it can. TCOON has an effect only after TCOOFF.
func resumeOutput(device string) {
	fd, err := unix.Open(device, unix.O_WRONLY|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)
	_ = unix.IoctlSetInt(fd, unix.TCXONC, unix.TCOOFF)
	_ = unix.IoctlSetInt(fd, unix.TCXONC, unix.TCOON)
}

// read returns "" for an unreadable file. A machine may have no virtual terminals.
func (g *Getty) read(path string) string {
	text, _ := os.ReadFile(g.root + path)
	return string(text)
}
