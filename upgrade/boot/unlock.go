package boot

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

const (
	// unlockedName is what the kernel calls the open COS_PERSISTENT.
	unlockedName = "persistent"
	// unlockDeadline is none that counts: a disk may wait for its neighbour, or for a person, over a winter. A restart
	// would help nobody, and the boot loader would count it against the image.
	unlockDeadline = 10 * 365 * 24 * time.Hour
	// openerTime is what it takes to switch network cards off, and more.
	openerTime = 10 * time.Second
	// exitPlain is what `muster disk open` ends with when the partition is not encrypted and stays so.
	exitPlain = 4
)

var errLocked = errors.New("what is on it is encrypted, and was not opened")

// plainError says why something is not encrypted, and stays so.
type plainError string

func (e plainError) Error() string { return string(e) }

// opener is the image's muster that opened a partition. Where the machine has neighbours it goes on, and helps them to
// open theirs.
type opener struct {
	process  *os.Process
	ended    chan error
	patience time.Duration
}

// unlock has the image's muster open an encrypted partition, and encrypt one that was never used if that is wanted.
// An encryption that a power failure interrupted is completed in either case.
func (m *machine) unlock(device string, wanted bool) error {
	if !wanted && ContentOf(device) == Used {
		return nil
	}
	args := []string{"disk", "open", device, unlockedName}
	if wanted {
		args = append(args, "--encrypt")
	}
	// Whatever comes of it but a device: it may be half made, or an ext4 that was there before may shine through. Nobody
	// may repair or mount that.
	m.unlocked[device] = ""
	opened, err := m.open(args...)
	var plain plainError
	switch {
	case errors.As(err, &plain) && wanted:
		delete(m.unlocked, device)
		return fmt.Errorf("%s is not encrypted: %w", device, plain)
	case err != nil && !wanted && ContentOf(device) != Encrypted: // nobody asked for it, and nothing is on it that has a key
		delete(m.unlocked, device)
		m.logf("%s is not encrypted: %v", device, err)
		return nil
	case err != nil:
		return fmt.Errorf("open %s: %w", device, err)
	}
	m.unlocked[device] = opened
	return nil
}

// open has the image's muster open something, and returns the path that muster prints then. What muster says before is
// for a person at the machine. The error is a plainError where something is not encrypted, and stays so.
func (m *machine) open(args ...string) (path string, err error) {
	opened := make(chan string, 1)
	said := lines{say: func(line string) {
		if strings.HasPrefix(line, "/") && !strings.Contains(line, " ") {
			opened <- line
		} else {
			m.tell(line)
		}
	}}
	var complaint strings.Builder
	cmd := m.programs.command(context.Background(), m.programs.muster, args...)
	cmd.Stdout, cmd.Stderr = &said, &complaint
	if err := cmd.Start(); err != nil {
		return "", err
	}
	o := &opener{cmd.Process, make(chan error, 1), openerTime}
	go func() { o.ended <- cmd.Wait() }()
	err = m.watchdog.during(unlockDeadline, func() (err error) {
		select {
		case path = <-opened:
			m.openers = append(m.openers, o)
			return nil
		case err = <-o.ended:
		}
		var exit *exec.ExitError
		switch {
		case err == nil && len(opened) > 0: // it said so with its last breath
			path = <-opened
			return nil
		case errors.As(err, &exit) && exit.ExitCode() == exitPlain:
			return plainError(strings.TrimPrefix(tail(complaint.String()), "muster: "))
		}
		return fmt.Errorf("%w: %s", cmp.Or(err, errLocked), tail(complaint.String()))
	})
	return path, err
}

// end has it leave the network cards to the system that starts.
func (o *opener) end() {
	_ = o.process.Signal(syscall.SIGTERM) // it may have ended
	select {
	case <-o.ended:
	case <-time.After(o.patience):
		_ = o.process.Kill() // as above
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

// lines passes on what is written, line by line.
type lines struct {
	say  func(string)
	rest []byte
}

func (l *lines) Write(p []byte) (int, error) {
	l.rest = append(l.rest, p...)
	for {
		line, rest, ended := bytes.Cut(l.rest, []byte("\n"))
		if !ended {
			return len(p), nil
		}
		l.say(string(line))
		l.rest = rest
	}
}
