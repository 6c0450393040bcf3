package boot

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"
)

const (
	// unlockedName is what the kernel calls the open COS_PERSISTENT.
	unlockedName = "persistent"
	// unlockTimeout is none that counts: a disk may wait for its neighbour, or for a person, over a winter. A restart
	// would help nobody, and the boot loader would count it against the image.
	unlockTimeout = 10 * 365 * 24 * time.Hour
	// unlockerStopTimeout is what it takes to switch network cards off, and more.
	unlockerStopTimeout = 10 * time.Second
	// exitNotEncrypted is what `muster disk open` ends with when the partition is not encrypted and stays so.
	exitNotEncrypted = 4
)

var errLocked = errors.New("what is on it is encrypted, and was not opened")

// notEncryptedError says why something is not encrypted, and stays so.
type notEncryptedError string

func (e notEncryptedError) Error() string { return string(e) }

// unlocker is the image's muster that opened a partition. Where the machine has neighbours it goes on, and helps them to
// open theirs.
type unlocker struct {
	process     *os.Process
	exited      chan error
	stopTimeout time.Duration
}

// unlock has the image's muster open an encrypted partition, and encrypt one that was never used if that is wanted.
// An encryption that a power failure interrupted is completed in either case.
func (m *machine) unlock(device string, wanted bool) error {
	if !wanted && ProbeContent(device) == Used {
		return nil
	}
	args := []string{"disk", "open", device, unlockedName}
	if wanted {
		args = append(args, "--encrypt")
	}
	// Whatever comes of it but a device: it may be half made, or an ext4 that was there before may shine through. Nobody
	// may repair or mount that.
	m.unlocked[device] = ""
	opened, err := m.runUnlocker(args...)
	switch plain, isPlain := errors.AsType[notEncryptedError](err); {
	case isPlain && wanted:
		delete(m.unlocked, device)
		return fmt.Errorf("%s is not encrypted: %w", device, plain)
	case err != nil && !wanted && ProbeContent(device) != Encrypted: // nobody asked for it, and nothing is on it that has a key
		delete(m.unlocked, device)
		m.logf("%s is not encrypted: %v", device, err)
		return nil
	case err != nil:
		return fmt.Errorf("open %s: %w", device, err)
	}
	m.unlocked[device] = opened
	return nil
}

// runUnlocker has the image's muster open something, and returns the path that muster prints then. What muster says before is
// for a person at the machine. The error is a notEncryptedError where something is not encrypted, and stays so.
func (m *machine) runUnlocker(args ...string) (path string, err error) {
	opened := make(chan string, 1)
	stdout := lineWriter{emit: func(line string) {
		if strings.HasPrefix(line, "/") && !strings.Contains(line, " ") {
			opened <- line
		} else {
			m.notify(line)
		}
	}}
	var stderr strings.Builder
	cmd := m.chroot.command(context.Background(), m.chroot.muster, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Start(); err != nil {
		return "", err
	}
	u := &unlocker{cmd.Process, make(chan error, 1), unlockerStopTimeout}
	go func() { u.exited <- cmd.Wait() }()
	err = m.watchdog.keepAlive(unlockTimeout, func() (err error) {
		select {
		case path = <-opened:
			m.unlockers = append(m.unlockers, u)
			return nil
		case err = <-u.exited:
		}
		switch {
		case err == nil && len(opened) > 0: // it said so with its last breath
			path = <-opened
			return nil
		case exitCode(err) == exitNotEncrypted:
			return notEncryptedError(strings.TrimPrefix(tail(stderr.String()), "muster: "))
		}
		return fmt.Errorf("%w: %s", cmp.Or(err, errLocked), tail(stderr.String()))
	})
	return path, err
}

// stop has it leave the network cards to the system that starts.
func (u *unlocker) stop() {
	_ = u.process.Signal(syscall.SIGTERM) // it may have ended
	select {
	case <-u.exited: //nolint:errcheck // its exit status no longer matters
	case <-time.After(u.stopTimeout):
		_ = u.process.Kill() // as above
	}
}

// device is where the file system is that a plan names by its partition.
func (m *machine) device(partition string) (string, error) {
	device, encrypted := m.unlocked[partition]
	switch {
	case !encrypted:
		return partition, nil
	case device == "":
		return "", fmt.Errorf("%s: %w", partition, errLocked)
	}
	return device, nil
}

// lineWriter passes on what is written, line by line.
type lineWriter struct {
	emit func(string)
	rest []byte
}

func (l *lineWriter) Write(p []byte) (int, error) {
	l.rest = append(l.rest, p...)
	for {
		line, rest, done := bytes.Cut(l.rest, []byte("\n"))
		if !done {
			return len(p), nil
		}
		l.emit(string(line))
		l.rest = rest
	}
}
