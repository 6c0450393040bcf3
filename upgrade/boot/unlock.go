package boot

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

const (
	// unlockedName is the device-mapper name of the opened COS_PERSISTENT.
	unlockedName = "persistent"
	// unlockTimeout is effectively infinite: a disk may wait months for its recovery key. A reboot would not help, and
	// the boot loader would count it against the image.
	unlockTimeout = 10 * 365 * 24 * time.Hour
	// unlockAttempts limits the runs of an unlocker that fails. One that lacks a key waits instead.
	unlockAttempts = 2
	// exitNotEncrypted is the exit code of `muster internal disk open` if the partition remains unencrypted.
	exitNotEncrypted = 4
)

var errLocked = errors.New("the partition was not unlocked")

// notEncryptedError explains why a partition or directory remains unencrypted.
type notEncryptedError string

func (e notEncryptedError) Error() string { return string(e) }

// unlock runs the image's muster to open an encrypted partition, or to encrypt an unused one if the configuration
// requests that. A new partition stays in plaintext only if muster says so: once mounted, it can never be encrypted.
func (m *machine) unlock(device string) (err error) {
	if ProbeContent(device) == Used {
		return nil
	}
	// Mark the partition locked until it is opened. It may be half encrypted or show an old ext4 superblock, and must
	// then be neither repaired nor mounted.
	m.unlocked[device] = ""
	for range unlockAttempts {
		if err != nil {
			m.logf("retrying after an error with %s: %v", device, err)
		}
		m.unlocked[device], err = m.runUnlocker("internal", "disk", "open", device, unlockedName)
		if _, isPlain := errors.AsType[notEncryptedError](err); isPlain {
			delete(m.unlocked, device)
			m.logf("%s is not encrypted: %v", device, err)
			return nil
		}
		if err == nil {
			return nil
		}
	}
	return fmt.Errorf("%s: %w", device, err)
}

// runUnlocker runs the image's muster with args, and returns the path that it prints on success. Other output is shown
// on the consoles. The error is a notEncryptedError if the target remains unencrypted.
func (m *machine) runUnlocker(args ...string) (path string, err error) {
	stdout := lineWriter{emit: func(line string) {
		if strings.HasPrefix(line, "/") && !strings.Contains(line, " ") {
			path = line
		} else {
			m.logf("%s", line)
		}
	}}
	var stderr strings.Builder
	cmd := m.chroot.command(context.Background(), m.chroot.muster, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err = m.watchdog.keepAlive(unlockTimeout, cmd.Run)
	switch {
	case err == nil && path != "":
		return path, nil
	case exitCode(err) == exitNotEncrypted:
		return "", notEncryptedError(strings.TrimPrefix(tail(stderr.String()), "muster: "))
	}
	return "", fmt.Errorf("%w: %s", cmp.Or(err, errLocked), tail(stderr.String()))
}

// device returns the device that holds a partition's file system: the opened device if the partition is encrypted.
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

// lineWriter calls emit for each line written to it.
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
