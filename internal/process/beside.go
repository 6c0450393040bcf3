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
	// fileFD is where the process finds the file that it was started with.
	fileFD = 3
	// maxLog is the size in bytes at which the log begins anew. It lies in memory on most machines.
	maxLog = 256 << 10
)

// Start starts the process. It gets the words and the file, and nothing else of this one: no environment, no folder, and
// no pipe that might fill or close. What it says is appended to a log.
func Start(log string, file *os.File, words ...string) (*os.Process, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	if info, err := out.Stat(); err == nil && info.Size() > maxLog { // of many that ended soon
		_ = out.Truncate(0)
	}
	cmd := exec.Command(program, words...)
	cmd.Env, cmd.Dir = []string{}, "/"
	cmd.Stdout, cmd.Stderr = out, out
	cmd.ExtraFiles = []*os.File{file}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return cmd.Process, nil
}

// File returns what [Start] gave this process. If somebody else has started it, that may be anything.
func File(name string) *os.File { return os.NewFile(fileFD, name) }

// Stay has this process outlive the one that has started it, and returns its log.
func Stay() *slog.Logger {
	signal.Ignore(syscall.SIGPIPE, syscall.SIGHUP)
	return slog.New(slog.NewTextHandler(&shortFile{file: os.Stderr, limit: maxLog}, nil))
}

// shortFile begins anew when it has grown too long.
type shortFile struct {
	file    *os.File
	written int64
	limit   int64
}

func (s *shortFile) Write(b []byte) (int, error) {
	if s.written += int64(len(b)); s.written > s.limit {
		s.written = int64(len(b))
		_ = s.file.Truncate(0) // not a file: whoever reads it has an end of his own for it
	}
	return s.file.Write(b)
}
