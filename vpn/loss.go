package vpn

import "time"

// A card, a cable or a port of a switch may lose one large packet of ten and let the small ones pass. Then every connection
// works and is slow, and nobody sees why. So once a large ping was lost that arrived in the end, this node counts.
const (
	// lossRounds and lossPings make 100 pings within ten seconds: most that lose a tenth show it then.
	lossRounds = 10
	lossPings  = 10
	// lossThresholdPercent is far beyond what a sound link loses. TCP has an eighth of its speed left, or less.
	lossThresholdPercent = 5
	// lossCheckInterval is between two counts, each of which costs 140 kB. While somebody may mend the way it is
	// minLossRecheckInterval, and grows to maxLossRecheckInterval: nobody may come for months, and somebody pays
	// for the bytes.
	lossCheckInterval      = 10 * time.Minute
	minLossRecheckInterval = 2 * time.Minute
	maxLossRecheckInterval = 30 * time.Minute
)

// lossMeter is how many large packets a way loses. It is pure, as pathState is.
type lossMeter struct {
	startedAt   time.Time // the last count
	ticksLeft   int       // ticks of the count that is under way
	sent, acked int       // pings of that count
	lossy       bool      // as the last one found
	lossySince  time.Time // the first count of those that found it so
}

// start begins to count, unless the last time was less than a pause ago.
func (l *lossMeter) start(now time.Time) {
	interval := lossCheckInterval
	if l.lossy {
		interval = min(max(l.startedAt.Sub(l.lossySince), minLossRecheckInterval), maxLossRecheckInterval)
	}
	if l.ticksLeft == 0 && now.Sub(l.startedAt) >= interval {
		l.startedAt, l.ticksLeft, l.sent, l.acked = now, lossRounds+2, 0, 0 // the last answers need time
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
	if l.ticksLeft == 0 && l.acked > 0 { // else the path is lost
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

// onAck notes that a large ping arrived.
func (l *lossMeter) onAck() {
	if l.ticksLeft > 0 {
		l.acked++
	}
}
