package vpn

import "time"

const (
	// busyRoundTrip is the longest round trip for which the timeouts of paths and handshakes suffice.
	busyRoundTrip = initiatorGrace / 2
	// maxSlowdown keeps a scaled directTimeout below unconnectedDirectTimeout.
	maxSlowdown = 8
)

// loadMeter estimates how busy the machines are, from the round trips of pings on the LAN. Without it, a slow response
// would restart a handshake or switch to the relay, and so cause more work.
type loadMeter struct {
	roundTrip time.Duration // moving average
}

func (m *loadMeter) observe(roundTrip time.Duration) { m.roundTrip = (m.roundTrip + roundTrip) / 2 }

// scale returns a timeout, multiplied by a factor from 1 to maxSlowdown.
func (m *loadMeter) scale(timeout time.Duration) time.Duration {
	factor := min(1+int(m.roundTrip/busyRoundTrip), maxSlowdown)
	return time.Duration(factor) * timeout
}
