//go:build unix

package process

import (
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

const (
	// inheritedFD is where the process finds the file that it was started with.
	inheritedFD = 3
	// maxLogSize is the size in bytes at which the log begins anew. It lies in memory on most machines.
	maxLogSize = 256 << 10
)

// StartDetached starts the process. It gets the words and the file, and nothing else of this one: no environment, no folder, and
// no pipe that might fill or close. What it says is appended to a log.
func StartDetached(logPath string, file *os.File, args ...string) (*os.Process, error) {
	executable, err := os.Executable()
	if err != nil {
		return nil, err
	}
	out, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	if info, err := out.Stat(); err == nil && info.Size() > maxLogSize { // of many that ended soon
		_ = out.Truncate(0)
	}
	cmd := exec.Command(executable, args...)
	cmd.Env, cmd.Dir = []string{}, "/"
	cmd.Stdout, cmd.Stderr = out, out
	cmd.ExtraFiles = []*os.File{file}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return cmd.Process, nil
}

// InheritedFile returns what [StartDetached] gave this process. If somebody else has started it, that may be anything.
func InheritedFile(name string) *os.File { return os.NewFile(inheritedFD, name) }

// InitDetached has this process outlive the one that has started it, and returns its log.
func InitDetached() *slog.Logger {
	signal.Ignore(syscall.SIGPIPE, syscall.SIGHUP)
	return slog.New(slog.NewTextHandler(&truncatingWriter{file: os.Stderr, limit: maxLogSize}, nil))
}

// truncatingWriter begins anew when it has grown too long.
type truncatingWriter struct {
	file    *os.File
	written int64
	limit   int64
}

func (w *truncatingWriter) Write(b []byte) (int, error) {
	if w.written += int64(len(b)); w.written > w.limit {
		w.written = int64(len(b))
		_ = w.file.Truncate(0) // not a file: whoever reads it has an end of his own for it
	}
	return w.file.Write(b)
}
