package founding

import "time"

// TickInterval is how often a founding looks who is alive and what to propose: a tenth of what a person notices. A simulation
// calls [Stepper.Tick] as often.
const TickInterval = 100 * time.Millisecond

// tickTimeouts are waiting times, in calls of [machine.Tick]. None of them matters for safety, only for how soon a
// disturbed founding goes on.
type tickTimeouts struct {
	Retry   int // between repetitions of an unanswered message
	Reply   int // for which a roll waits for the silent, who are left out then
	Hold    int // for which a node follows whoever calls the roll; twice Reply at least
	Propose int // for which a node leaves proposing to each living node with a lower ID
	Stagger int // for which a node leaves taking over to each living founder with a lower ID
	Abort   int // for which a needed founder is gone before the attempt is given up; Stall at most
	Stall   int // after which an attempt is given up for whatever reason
}

// defaultTicks are meant for a LAN and work over the Internet.
var defaultTicks = tickTimeouts{
	Retry:   int(500 * time.Millisecond / TickInterval), // several round trips and fsyncs of a slow eMMC
	Reply:   int(4 * time.Second / TickInterval),        // a slow machine's handshake, and a lost message
	Hold:    int(10 * time.Second / TickInterval),       // a roll, and a founding
	Propose: int(time.Second / TickInterval),            // views differ for as long as gossip takes to settle
	Stagger: int(2 * time.Second / TickInterval),        // one take-over, with fsyncs, takes less
	Abort:   int(8 * time.Second / TickInterval),        // longer than a restart of the agent, shorter than a reboot
	Stall:   int(20 * time.Second / TickInterval),       // well above Abort, which knows more
}
