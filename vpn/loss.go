package vpn

import "time"

// A faulty NIC, cable or switch port may drop one large packet in ten while passing small ones. Connections then work,
// but are slow for no visible reason. So when a large ping succeeds only after a retry, this node measures the loss.
const (
	// lossRounds and lossPings give 100 pings in ten seconds, which detects most paths with 10% loss.
	lossRounds = 10
	lossPings  = 10
	// lossThresholdPercent is far above a healthy link's loss. It cuts TCP throughput to an eighth or less.
	lossThresholdPercent = 5
	// lossCheckInterval is the minimum time between measurements, each of which costs 140 kB. A lossy path is rechecked
	// after minLossRecheckInterval, in case it has been repaired. That grows to maxLossRecheckInterval, because a
	// repair may take months and traffic may be metered.
	lossCheckInterval      = 10 * time.Minute
	minLossRecheckInterval = 2 * time.Minute
	maxLossRecheckInterval = 30 * time.Minute
)

// lossMeter measures a path's loss of large packets. Like pathState, it does no I/O.
type lossMeter struct {
	startedAt   time.Time // start of the last measurement
	ticksLeft   int       // in the current measurement
	sent, acked int       // pings in the current measurement
	lossy       bool      // result of the last measurement
	lossySince  time.Time // start of the first consecutive lossy measurement
}

// start begins a measurement, unless the last one was too recent.
func (l *lossMeter) start(now time.Time) {
	interval := lossCheckInterval
	if l.lossy {
		interval = min(max(l.startedAt.Sub(l.lossySince), minLossRecheckInterval), maxLossRecheckInterval)
	}
	if l.ticksLeft == 0 && now.Sub(l.startedAt) >= interval {
		l.startedAt, l.ticksLeft, l.sent, l.acked = now, lossRounds+2, 0, 0 // two more ticks for the last replies
	}
}

// tick returns how many large pings to send.
func (l *lossMeter) tick(now time.Time) int {
	if l.lossy {
		l.start(now)
	}
	if l.ticksLeft == 0 {
		return 0
	}
	l.ticksLeft--
	if l.ticksLeft == 0 && l.acked > 0 { // with no replies, the path is down
		before := l.lossy
		l.lossy = 100*(l.sent-l.acked) >= lossThresholdPercent*l.sent
		if l.lossy && !before {
			l.lossySince = l.startedAt
		}
	}
	if l.ticksLeft < 2 {
		return 0
	}
	l.sent += lossPings
	return lossPings
}

// onAck records a reply to a large ping.
func (l *lossMeter) onAck() {
	if l.ticksLeft > 0 {
		l.acked++
	}
}
