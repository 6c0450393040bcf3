package installer

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Consoles writes to every kernel console. /dev/console is only the last one, which may not be the screen.
type Consoles struct {
	Active string // the kernel's console list: /sys/class/tty/console/active
	Dir    string // the device directory: /dev
}

// Write never fails, so that an installation continues without a working console.
func (c Consoles) Write(p []byte) (int, error) {
	names, _ := os.ReadFile(c.Active)
	for name := range strings.FieldsSeq(string(names)) {
		// Reopen on each write, because a login prompt hangs up other users of its terminal. A stalled serial port must
		// not block the installer.
		tty, err := os.OpenFile(filepath.Join(c.Dir, name), os.O_WRONLY|unix.O_NOCTTY|unix.O_NONBLOCK, 0)
		if err != nil {
			continue
		}
		_ = tty.SetWriteDeadline(time.Now().Add(time.Second)) // not all devices support deadlines
		_, _ = tty.Write(p)
		_ = tty.Close()
	}
	return len(p), nil
}

// maxLogSize limits the log, in bytes, because an installer may wait for weeks.
const maxLogSize = 256 << 10

// Log keeps the most recent output, with timestamps.
type Log struct {
	mu   sync.Mutex
	text []byte
}

// Write never fails.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, time.Now().UTC().Format("2006-01-02 15:04:05 ")+strings.TrimSpace(string(p))+"\n"...)
	if len(l.text) > maxLogSize {
		l.text = append([]byte("…\n"), l.text[len(l.text)-maxLogSize/2:]...)
	}
	return len(p), nil
}

// Bytes returns a copy of the log.
func (l *Log) Bytes() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]byte{}, l.text...)
}
