//go:build linux

package process

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const jobPollInterval = 200 * time.Millisecond

// A Job is a run of this program that outlives the session that started it. At most one job of each name runs at a
// time. Its output goes to a log file, whose first line must be a JSON object with the job's "pid".
type Job struct {
	Dir  string // holds the lock and the log
	Name string
}

// EnterJob is the first call in a job's process. It keeps child processes, which may outlive the job, from inheriting
// the lock.
func EnterJob() { unix.CloseOnExec(inheritedFD) }

func (j Job) path(suffix string) string { return filepath.Join(j.Dir, "background-"+j.Name+suffix) }

// Start runs this program with args, and with input on its standard input. It does nothing if the job already runs.
func (j Job) Start(args []string, input []byte) error {
	if err := os.MkdirAll(j.Dir, 0o755); err != nil { // no agent has run here yet
		return err
	}
	lock, err := os.OpenFile(j.path(".lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer lock.Close() // the job keeps holding the lock
	err = unix.FcntlFlock(lock.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	if errors.Is(err, unix.EAGAIN) {
		return nil
	}
	if err != nil {
		return err
	}
	// Create a new file, because a client may still be reading the previous job's log.
	if err := os.Remove(j.path(".jsonl")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	log, err := os.OpenFile(j.path(".jsonl"), os.O_CREATE|os.O_EXCL|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	stdin, err := newMemFile(input)
	if err != nil {
		return err
	}
	defer stdin.Close()
	var wrapper []string
	if _, err := os.Stat("/run/systemd/system"); err == nil { // sd_booted(3)
		// logind may kill a session's processes (KillUserProcesses), except those in a scope of their own.
		wrapper = []string{"systemd-run", "--scope", "--quiet", "--description=muster " + j.Name}
	}
	cmd, err := selfCommand(context.Background(), wrapper, args...)
	if err != nil {
		return err
	}
	cmd.Stdin = stdin
	if err := startInNewSession(cmd, log, lock); err != nil {
		return err
	}
	return cmd.Process.Release() // the job may outlive this process
}

// newMemFile returns an anonymous in-memory file. The data may be secret, and larger than a pipe's buffer.
func newMemFile(data []byte) (*os.File, error) {
	fd, err := unix.MemfdCreate("given", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "given")
	_, err = f.Write(data)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// isRunning reports whether the job holds its lock.
func (j Job) isRunning() bool {
	lock, err := os.Open(j.path(".lock"))
	if err != nil {
		return false
	}
	defer lock.Close()
	held := unix.Flock_t{Type: unix.F_RDLCK}
	err = unix.FcntlFlock(lock.Fd(), unix.F_OFD_GETLK, &held)
	return err == nil && held.Type != unix.F_UNLCK
}

// Stop sends SIGTERM to the job, waits for it to exit, and reports whether it was running.
func (j Job) Stop(ctx context.Context) (wasRunning bool, err error) {
	for j.isRunning() {
		if !wasRunning {
			log, err := os.Open(j.path(".jsonl"))
			if err != nil {
				return false, err
			}
			var first struct{ PID int } // it may not be written yet
			_ = errors.Join(json.NewDecoder(log).Decode(&first), log.Close())
			if wasRunning = first.PID > 0; wasRunning {
				if err := unix.Kill(first.PID, unix.SIGTERM); err != nil && !errors.Is(err, unix.ESRCH) {
					return wasRunning, fmt.Errorf("stop the %s: %w", j.Name, err)
				}
			}
		}
		select {
		case <-ctx.Done():
			return wasRunning, ctx.Err()
		case <-time.After(jobPollInterval):
		}
	}
	return wasRunning, nil
}

// Follow opens the job's log. A read at its end calls wait until there is more, the job has exited, or wait fails.
func (j Job) Follow(wait func() error) (io.ReadCloser, error) {
	log, err := os.Open(j.path(".jsonl"))
	if err != nil {
		return nil, err
	}
	return tailReader{log, j.isRunning, wait}, nil
}

// tailReader reads a file until its writer has exited.
type tailReader struct {
	io.ReadCloser
	hasWriter func() bool
	wait      func() error
}

func (t tailReader) Read(p []byte) (int, error) {
	for {
		hasWriter := t.hasWriter() // check before reading, or the last write could be missed
		n, err := t.ReadCloser.Read(p)
		if n > 0 || !errors.Is(err, io.EOF) || !hasWriter {
			return n, err
		}
		if err := t.wait(); err != nil {
			return 0, err
		}
	}
}
