package checks

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/node/site"
)

const (
	// powerPause is between two looks at the kernel's log.
	powerPause = time.Minute
	// weakFor is for how long it is said: it comes when a machine works, and may be quiet overnight.
	weakFor = 24 * time.Hour
)

// Power says when this machine's power supply is too weak, which the kernel of a Raspberry Pi notes.
type Power struct {
	Log    func() ([]byte, error)        // the kernel's, since its start or as far back as it goes
	Uptime func() (time.Duration, error) // of the machine

	looked time.Time
	said   []string
}

// weak is such a note, with its time in seconds since the kernel's start. Older kernels write Under-voltage.
var weak = regexp.MustCompile(`(?m)^(?:<\d+>)?\[ *(\d+)\.\d+\].* Under-?voltage detected`)

// Run looks at the kernel's log from time to time.
func (p *Power) Run(context.Context, *site.Snapshot) ([]string, error) {
	if time.Since(p.looked) < powerPause {
		return p.said, nil
	}
	p.looked, p.said = time.Now(), nil
	log, err := p.Log()
	if err != nil {
		return nil, nil // a container may not read it
	}
	notes := weak.FindAllSubmatch(log, -1)
	up, err := p.Uptime()
	if len(notes) == 0 || err != nil {
		return nil, err
	}
	at, err := strconv.Atoi(string(notes[len(notes)-1][1]))
	if ago := up - time.Duration(at)*time.Second; err == nil && ago < weakFor {
		p.said = []string{fmt.Sprintf("this machine's power supply is too weak: its voltage fell %d times, last %s ago. Disks "+
			"vanish and machines hang from that: use the supply that the board's maker sells, and a hub with its own for disks",
			len(notes), ago.Truncate(time.Minute))}
	}
	return p.said, err
}

// KernelLog is Power.Log for this machine.
func KernelLog() ([]byte, error) {
	const readAll, size = 3, 10 // syslog(2)
	n, err := unix.Klogctl(size, nil)
	if err != nil {
		return nil, fmt.Errorf("read the kernel's log: %w", err)
	}
	log := make([]byte, n)
	if n, err = unix.Klogctl(readAll, log); err != nil {
		return nil, fmt.Errorf("read the kernel's log: %w", err)
	}
	return log[:n], nil
}
