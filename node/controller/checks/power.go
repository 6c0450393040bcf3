package checks

import (
	"bytes"
	"context"
	"regexp"
	"strconv"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// undervoltageWarningPeriod is how long an undervoltage is reported. It occurs under load, and may not recur overnight.
const undervoltageWarningPeriod = 24 * time.Hour

// Power reports a weak power supply, which the kernel of a Raspberry Pi logs.
type Power struct {
	Host Host

	lastCheck time.Time
	warnings  condition.List
}

// undervoltagePattern matches the log line and its time in seconds since boot. Older kernels write "Under-voltage".
var undervoltagePattern = regexp.MustCompile(`(?m)^(?:<\d+>)?\[ *(\d+)\.\d+\].* Under-?voltage detected`)

// Info implements [controller.Controller].
func (*Power) Info() controller.Info {
	return info("power", "Reports undervoltage from the kernel log.")
}

// Reconcile reads the kernel log if that is due.
func (p *Power) Reconcile(context.Context, *site.Snapshot) (condition.List, error) {
	if time.Since(p.lastCheck) < checkInterval {
		return p.warnings, nil
	}
	p.lastCheck, p.warnings = time.Now(), nil
	log, err := p.Host.KernelLog()
	if err != nil {
		return nil, nil // a container may not read it
	}
	if !bytes.Contains(log, []byte("voltage detected")) {
		return nil, nil // the pattern has no literal prefix, and takes milliseconds on a full log
	}
	matches := undervoltagePattern.FindAllSubmatch(log, -1)
	up, err := p.Host.Uptime()
	if len(matches) == 0 || err != nil {
		return nil, err
	}
	at, err := strconv.Atoi(string(matches[len(matches)-1][1]))
	if ago := up - time.Duration(at)*time.Second; err == nil && ago < undervoltageWarningPeriod {
		p.warnings = condition.Undervoltage.New("count", len(matches), "ago", ago.Truncate(time.Minute)).List()
	}
	return p.warnings, err
}
