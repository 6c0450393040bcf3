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
	// powerCheckInterval is between two looks at the kernel's log.
	powerCheckInterval = time.Minute
	// undervoltageWarningPeriod is for how long it is said: it comes when a machine works, and may be quiet overnight.
	undervoltageWarningPeriod = 24 * time.Hour
)

// Power says when this machine's power supply is too weak, which the kernel of a Raspberry Pi notes.
type Power struct {
	ReadKernelLog func() ([]byte, error)        // the kernel's, since its start or as far back as it goes
	Uptime        func() (time.Duration, error) // of the machine

	lastCheck time.Time
	warnings  []string
}

// undervoltagePattern is such a note, with its time in seconds since the kernel's start. Older kernels write Under-voltage.
var undervoltagePattern = regexp.MustCompile(`(?m)^(?:<\d+>)?\[ *(\d+)\.\d+\].* Under-?voltage detected`)

// Run looks at the kernel's log from time to time.
func (p *Power) Run(context.Context, *site.Snapshot) ([]string, error) {
	if time.Since(p.lastCheck) < powerCheckInterval {
		return p.warnings, nil
	}
	p.lastCheck, p.warnings = time.Now(), nil
	log, err := p.ReadKernelLog()
	if err != nil {
		return nil, nil // a container may not read it
	}
	matches := undervoltagePattern.FindAllSubmatch(log, -1)
	up, err := p.Uptime()
	if len(matches) == 0 || err != nil {
		return nil, err
	}
	at, err := strconv.Atoi(string(matches[len(matches)-1][1]))
	if ago := up - time.Duration(at)*time.Second; err == nil && ago < undervoltageWarningPeriod {
		p.warnings = []string{fmt.Sprintf("this machine's power supply is too weak: its voltage fell %d times, last %s ago. Disks "+
			"vanish and machines hang from that: use the supply that the board's maker sells, and a hub with its own for disks",
			len(matches), ago.Truncate(time.Minute))}
	}
	return p.warnings, err
}

// KernelLog is Power.ReadKernelLog for this machine.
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
