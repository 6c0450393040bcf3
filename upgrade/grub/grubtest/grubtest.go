// Package grubtest runs Muster's scripts in grub-emu.
package grubtest

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/stretchr/testify/require"
)

// Exchange is a prompt, and the keys that are pressed when it appears.
type Exchange [2]string

// Stub replaces the commands that need hardware. The selection logic is unchanged. A slot with a file /refused does not
// boot.
func Stub(script string) string {
	for from, to := range map[string]string{
		`(?m)^ +loopback -d .*$`: "false", // GRUB keeps the device of a kernel that it refused
		`(?m)^ +linux (.*)$`:     "echo LINUX $1 END", `(?m)^ +initrd .*$`: "true",
		`(?m)^ +boot$`:   `if [ -e ($$1)/refused ]; then true; else halt; fi`,
		`(?m)^ +reboot$`: "halt", `(?m)^ +sleep .*$`: "true",
	} {
		script = regexp.MustCompile(from).ReplaceAllString(script, to)
	}
	return script
}

// Run runs GRUB until it halts and returns its output. GRUB needs a terminal, so the test creates one: script(1)
// hangs when job control stops GRUB.
func Run(t testing.TB, devices, root, dir string, dialogue ...Exchange) (console string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "grub-emu", "-m", devices, "-r", root, "-d", dir)
	cmd.Env = append(os.Environ(), "TERM=xterm")
	terminal, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 24, Cols: 80})
	require.NoError(t, err)
	defer terminal.Close()
	out := user{keyboard: terminal, dialogue: dialogue}
	read := make(chan error, 1)
	go func() {
		_, err := io.Copy(&out, terminal)
		read <- err
	}()
	err = cmd.Wait()
	if readErr := <-read; !errors.Is(readErr, syscall.EIO) { // EIO: the other end of the pty is closed
		require.NoError(t, readErr)
	}
	require.NoError(t, err, "%s", out.screen)
	require.Empty(t, out.dialogue, "%s", out.screen)
	return out.screen
}

// user watches GRUB's output and responds to it.
type user struct {
	keyboard io.Writer
	dialogue []Exchange // still to come
	screen   string
	answered int // length of screen at the last response
}

func (u *user) Write(p []byte) (int, error) {
	u.screen += string(p)
	if len(u.dialogue) == 0 || !strings.Contains(u.screen[u.answered:], u.dialogue[0][0]) {
		return len(p), nil
	}
	_, err := io.WriteString(u.keyboard, u.dialogue[0][1])
	u.dialogue, u.answered = u.dialogue[1:], len(u.screen)
	return len(p), err
}
