package installer

import (
	"strings"
	"sync"
	"time"
)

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
