package diskcrypt

import (
	"bufio"
	"context"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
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

// setEcho turns a terminal's echo on or off.
func setEcho(terminal *os.File, on bool) {
	conn, err := terminal.SyscallConn()
	if err != nil {
		return
	}
	_ = conn.Control(func(fd uintptr) { // only terminals echo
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
