package checks

import (
	"bytes"
	"regexp"
	"strconv"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// undervoltageWarningPeriod is how long an undervoltage is reported. It occurs under load, and may not recur overnight.
const undervoltageWarningPeriod = 24 * time.Hour

// kernelLogInterval is the time between two reads of the kernel's log.
const kernelLogInterval = time.Minute

// powerMonitor reports a weak power supply, which the kernel of a Raspberry Pi logs.
type powerMonitor struct {
	lastCheck time.Time
	warning   condition.Condition
}

// undervoltagePattern matches the log line and its time in seconds since boot. Older kernels write "Under-voltage".
var undervoltagePattern = regexp.MustCompile(`(?m)^(?:<\d+>)?\[ *(\d+)\.\d+\].* Under-?voltage detected`)

func (p *powerMonitor) check(host Host) condition.Condition {
	if time.Since(p.lastCheck) >= kernelLogInterval {
		p.lastCheck = time.Now()
		p.warning = findUndervoltage(host)
	}
	return p.warning
}

func findUndervoltage(host Host) condition.Condition {
	log, _ := host.KernelLog() // a container may not read it
	if !bytes.Contains(log, []byte("voltage detected")) {
		return condition.Condition{} // the pattern has no literal prefix, and takes milliseconds on a full log
	}
	matches := undervoltagePattern.FindAllSubmatch(log, -1)
	up, err := host.Uptime()
	if len(matches) == 0 || err != nil {
		return condition.Condition{}
	}
	at, err := strconv.Atoi(string(matches[len(matches)-1][1]))
	ago := up - time.Duration(at)*time.Second
	if err != nil || ago >= undervoltageWarningPeriod {
		return condition.Condition{}
	}
	return condition.Undervoltage.New("count", len(matches), "ago", ago.Truncate(time.Minute))
}
