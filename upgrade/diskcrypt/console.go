package diskcrypt

import (
	"bufio"
	"context"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/boot"
)

// readConsole sends the lines typed at a console, with echo off, until ctx is done. It ignores a missing console.
func readConsole(ctx context.Context, console string, typed chan<- string) {
	f, err := os.OpenFile(console, os.O_RDONLY|unix.O_NOCTTY|unix.O_NONBLOCK, 0) // non-blocking, so that deadlines work
	if err != nil {
		return
	}
	defer f.Close() // read-only
	if f.SetReadDeadline(time.Time{}) != nil {
		return // an uninterruptible read would block the unlock
	}
	stop := context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) }) // deadlines were tested above
	defer stop()
	var before unix.Termios
	boot.ChangeTerminal(f, func(settings *unix.Termios) {
		before = *settings
		settings.Lflag &^= unix.ECHO
		settings.Cc[unix.VEOF] = 0 // one Ctrl-D would end all input
	})
	defer boot.ChangeTerminal(f, func(settings *unix.Termios) { *settings = before })
	for lines := bufio.NewScanner(f); lines.Scan(); {
		if strings.TrimSpace(lines.Text()) == "" {
			continue
		}
		select {
		case typed <- lines.Text():
		case <-ctx.Done():
			return
		}
	}
}
