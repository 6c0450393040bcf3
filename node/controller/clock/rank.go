package clock

import "time"

// rank says how far a clock can be trusted. Its value is the stratum at which a master serves it, so lower is better.
// Followers are one stratum above their source. Upstream servers must be below all ranks, and routers without an uplink
// commonly serve stratum 10.
type rank int

const (
	// confirmed is a clock that has followed a trusted one in this boot, or has become the site's reference.
	confirmed rank = 11
	// plausible is a clock that was set from a working RTC, or agrees with a server from DHCP.
	plausible rank = 13
	// doubtful is a clock that was set from an RTC that is far ahead of the last known time.
	doubtful rank = 14
	// suspect is a clock that was restored from disk, belongs to a new node, or has jumped.
	suspect rank = 15
)

const (
	// maxDowntime is how far an RTC can plausibly be ahead of the last known time.
	maxDowntime = 30 * 24 * time.Hour
	// tolerance is the largest difference between two readings of the same time. RTCs count whole seconds.
	tolerance = 3 * time.Second
	// confirmDelay is how long a master waits for a better clock before it confirms its own.
	confirmDelay = 10 * time.Minute
)

// Reading is the state of a machine's clocks at one moment.
type Reading struct {
	Now    time.Time
	Uptime time.Duration
	// Stratum is chronyd's stratum, or 0 if it has none or does not respond.
	Stratum int
	// Following means that chronyd follows a server, and not its own clock.
	Following bool
	// Stopped means that chronyd was queried and did not respond.
	Stopped bool
}

// isTrusted reports whether chronyd follows a plausible or better clock, or an admin has made it the reference.
func (r Reading) isTrusted() bool {
	if r.Following {
		return r.Stratum > 0 && r.Stratum < int(suspect)
	}
	return r.hasOutsideTime()
}

// hasOutsideTime reports whether chronyd's time comes from an upstream server or an admin, perhaps through a master.
func (r Reading) hasOutsideTime() bool { return r.Stratum > 0 && r.Stratum < int(confirmed) }

// bootTime stays constant unless the clock is stepped, because slewing affects the uptime too.
func (r Reading) bootTime() time.Time { return r.Now.Round(0).Add(-r.Uptime) }

// state is what a node knows about its clock in this boot.
type state struct {
	Rank     rank      `json:"rank"`
	BootTime time.Time `json:"boot_time"`
	// WasConfirmed outlasts a jump, so that a server from DHCP cannot undo an admin's correction.
	WasConfirmed bool `json:"was_confirmed"`
	// IsProtected means that the clock is confirmed, and that its time goes back to an RTC, a server or an admin.
	// Masters with dead batteries confirm each other too, but must still take the time when the uplink returns.
	IsProtected bool `json:"is_protected"`
}

// rankAtBoot ranks the clock that a machine booted with. rtc and lastKnown are zero if the machine has none. A new
// machine has nothing to compare its RTC with, so it is plausible only on the masters that bootstrap the site.
func rankAtBoot(now, rtc, lastKnown time.Time, isFounder bool) rank {
	isFromRTC := now.Sub(rtc).Abs() <= tolerance // systemd replaces a time that precedes the last known one
	switch {
	case !isFromRTC, lastKnown.IsZero() && !isFounder:
		return suspect
	case isFarAhead(now, lastKnown):
		return doubtful
	}
	return plausible
}

func isFarAhead(now, lastKnown time.Time) bool {
	return !lastKnown.IsZero() && now.Sub(lastKnown) > maxDowntime
}

// next returns the state after a reading. hasWaited means that this node is a master, and has been in contact with a
// majority of the masters for confirmDelay, so that it would have learnt of a better clock.
func (s state) next(r Reading, hasWaited, hasProtectedMaster bool) state {
	// Masters without a plausible clock, such as boards without an RTC, settle on one of theirs. It must then outrank a
	// master that reboots.
	isBestAvailable := hasWaited && (s.Rank == plausible || r.Following)
	switch {
	case r.bootTime().Sub(s.BootTime).Abs() > tolerance:
		// If chronyd made the step, it confirms the clock again within seconds.
		s.Rank = suspect
		s.IsProtected = false
		s.BootTime = r.bootTime()
	case r.isTrusted(), isBestAvailable:
		followsProtected := hasProtectedMaster && r.Following && r.isTrusted()
		if s.Rank == plausible || r.hasOutsideTime() || followsProtected {
			s.IsProtected = true
		}
		s.Rank = confirmed
		s.WasConfirmed = true
	}
	return s
}
