package installer

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Consoles writes to every console that the kernel was given: /dev/console is only the last of them, and the screen may
// be another.
type Consoles struct {
	Active string // the kernel's list of them: /sys/class/tty/console/active
	Dir    string // where the devices are: /dev
}

// Write never fails: an installation goes on where nobody can read of it.
func (c Consoles) Write(p []byte) (int, error) {
	names, _ := os.ReadFile(c.Active)
	for name := range strings.FieldsSeq(string(names)) {
		// Opened each time, for a login prompt hangs up whoever has its terminal open. A serial port that takes nothing
		// must not stop us.
		tty, err := os.OpenFile(filepath.Join(c.Dir, name), os.O_WRONLY|unix.O_NOCTTY|unix.O_NONBLOCK, 0)
		if err != nil {
			continue
		}
		_ = tty.SetWriteDeadline(time.Now().Add(time.Second)) // not every device has one
		_, _ = tty.Write(p)
		_ = tty.Close()
	}
	return len(p), nil
}

// maxLogSize in bytes: an installer may wait for weeks.
const maxLogSize = 256 << 10

// Log keeps the newest of what was written, with the time.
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

// Bytes returns what is kept.
func (l *Log) Bytes() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return append([]byte{}, l.text...)
}
