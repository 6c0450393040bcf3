package clock

import "time"

// rank says how far a clock can be trusted. Its value is the stratum at which a master serves it, so lower is better.
// Followers are one stratum above their source, hence the gaps. Upstream servers must be below all ranks, and routers
// without an uplink commonly serve stratum 10.
type rank int

const (
	// confirmed is a clock that has followed a trusted one in this boot, or has become the site's reference.
	confirmed rank = 11
	// plausible is a clock that was set from a working RTC.
	plausible rank = 13
	// suspect is a clock that was restored from disk, is far ahead of the last known time, or has jumped.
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
}

// isTrusted reports whether chronyd follows a clock that is not suspect, or an admin has made it the reference.
func (r Reading) isTrusted() bool {
	if r.Following {
		return r.Stratum > 0 && r.Stratum < int(suspect)
	}
	return r.Stratum > 0 && r.Stratum < int(confirmed)
}

// bootTime stays constant unless the clock is stepped, because slewing affects the uptime too.
func (r Reading) bootTime() time.Time { return r.Now.Round(0).Add(-r.Uptime) }

// state is what a node knows about its clock in this boot.
type state struct {
	Rank rank `json:"rank"`
	// Since is the uptime at which the clock was first ranked, or last jumped.
	Since    time.Duration `json:"since"`
	BootTime time.Time     `json:"boot_time"`
}

// rankAtBoot ranks the clock that a machine booted with. rtc and lastKnown are zero if the machine has none. A new
// machine has nothing to compare its RTC with, so it is plausible only on the masters that bootstrap the site.
func rankAtBoot(now, rtc, lastKnown time.Time, isFounder bool) rank {
	isFromRTC := now.Sub(rtc).Abs() <= tolerance // systemd replaces a time that precedes the last known one
	isRecent := now.Sub(lastKnown) <= maxDowntime
	if lastKnown.IsZero() {
		isRecent = isFounder
	}
	if isFromRTC && isRecent {
		return plausible
	}
	return suspect
}

// next returns the state after a reading.
func (s state) next(r Reading, isMaster bool) state {
	// Masters whose clocks are all suspect, such as boards without an RTC, settle on one of them. It must then outrank
	// a master that reboots.
	isBestAvailable := isMaster && (s.Rank == plausible || r.Following)
	switch {
	case r.bootTime().Sub(s.BootTime).Abs() > tolerance:
		// If chronyd made the step, it confirms the clock again within seconds.
		return state{Rank: suspect, Since: r.Uptime, BootTime: r.bootTime()}
	case r.isTrusted(), isBestAvailable && r.Uptime-s.Since >= confirmDelay:
		s.Rank = confirmed
	}
	return s
}
