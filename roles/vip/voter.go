package vip

import "time"

// Voter grants the lease to one claim at a time. The zero value has never granted it.
type Voter struct {
	claim uint64
	until time.Time // when the promise to claim ends
}

// NewVoter returns a voter that starts at now, and may have made a promise before that.
func NewVoter(now time.Time) Voter { return Voter{until: now.Add(promiseDuration)} }

// Handle processes a Query, Request or Release, and returns the reply. version is the newest version of the voters that
// this one has stored. It must not decrease, even across restarts.
func (v *Voter) Handle(now time.Time, version uint64, m Message) Message {
	isFree := !now.Before(v.until)
	isPromised := m.Claim != 0 && m.Claim == v.claim
	reply := Message{Kind: Reply, Version: version, Round: m.Round}
	switch {
	case m.Kind == Release && isPromised && !isFree:
		v.until = now
	case m.Version < version:
	case m.Kind == Query:
		reply.Granted = isFree
	case m.Kind == Request && (isFree || isPromised):
		v.claim = m.Claim
		v.until = now.Add(promiseDuration)
		reply.Granted = true
	}
	return reply
}
