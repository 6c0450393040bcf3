package diskcrypt

import (
	"bufio"
	"context"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// readConsole sends what somebody types at a console, without showing it, until ctx ends. A console that is not there has
// nobody.
func readConsole(ctx context.Context, console string, typed chan<- string) {
	f, err := os.OpenFile(console, os.O_RDONLY|unix.O_NOCTTY|unix.O_NONBLOCK, 0) // so that a deadline ends a read
	if err != nil {
		return
	}
	defer f.Close() // only read
	if f.SetReadDeadline(time.Time{}) != nil {
		return // a read that nothing ends would keep the disk from being opened
	}
	stop := context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) }) // it worked above
	defer stop()
	setEcho(f, false)
	defer setEcho(f, true)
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

// setEcho has a terminal show what is typed, or not.
func setEcho(terminal *os.File, on bool) {
	conn, err := terminal.SyscallConn()
	if err != nil {
		return
	}
	_ = conn.Control(func(fd uintptr) { // what is no terminal shows nothing
		settings, err := unix.IoctlGetTermios(int(fd), unix.TCGETS)
		if err != nil {
			return
		}
		settings.Lflag &^= unix.ECHO
		if on {
			settings.Lflag |= unix.ECHO
		}
		_ = unix.IoctlSetTermios(int(fd), unix.TCSETS, settings)
	})
}
