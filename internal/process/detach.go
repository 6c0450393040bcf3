//go:build unix

package process

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
)

// maxLogSize is the size in bytes at which the log is truncated. It is in memory on most machines.
const maxLogSize = 256 << 10

// StartDetached runs this binary with args. The process inherits file and nothing else: no environment, no working
// directory, and no pipe that could fill up or close. Its output is appended to a log.
func StartDetached(logPath string, file *os.File, args ...string) (*os.Process, error) {
	cmd, err := selfCommand(context.Background(), nil, args...)
	if err != nil {
		return nil, err
	}
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	if info, err := log.Stat(); err == nil && info.Size() > maxLogSize { // after many short-lived processes
		_ = log.Truncate(0)
	}
	cmd.Env, cmd.Dir = []string{}, "/"
	if err := startInNewSession(cmd, log, file); err != nil {
		return nil, err
	}
	return cmd.Process, nil
}

// InheritedFile returns the file that [StartDetached] passed to this process. If the process was started in another
// way, the descriptor may be anything.
func InheritedFile(name string) *os.File { return os.NewFile(inheritedFD, name) }

// InitDetached prepares this process to outlive its parent, and returns its logger.
func InitDetached() *slog.Logger {
	signal.Ignore(syscall.SIGPIPE, syscall.SIGHUP)
	return slog.New(slog.NewTextHandler(&truncatingWriter{file: os.Stderr, limit: maxLogSize}, nil))
}

// truncatingWriter truncates its file when it exceeds the limit.
type truncatingWriter struct {
	file    *os.File
	written int64
	limit   int64
}

func (w *truncatingWriter) Write(b []byte) (int, error) {
	if w.written += int64(len(b)); w.written > w.limit {
		w.written = int64(len(b))
		_ = w.file.Truncate(0) // fails if not a regular file; the reader then limits the size
	}
	return w.file.Write(b)
}
