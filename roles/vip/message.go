package vip

import (
	"cmp"
	"time"

	"github.com/muster-edge/muster/roles"
)

// Kind is the type of a [Message].
type Kind uint8

const (
	Query   Kind = iota + 1 // would the voter grant a new claim? Changes nothing
	Request                 // requests or renews the lease for a claim
	Release                 // the claim has ended, and its node does not have the address; gets no reply
	Reply                   // answers a Query or a Request
)

// Message is the protocol's only message. All fields have a fixed size (docs/reference/protocol.md).
type Message struct {
	Kind Kind `json:"kind"`
	// Version is the version of the voters that the sender knows.
	Version uint64 `json:"version"`
	// Round matches a Reply to its Query or Request.
	Round uint64 `json:"round,omitempty"`
	// Claim identifies one attempt to acquire the lease, and all its renewals. It is random, and never zero in a Request
	// or Release.
	Claim uint64 `json:"claim,omitempty"`
	// Holding means that the Request is a renewal.
	Holding bool `json:"holding,omitempty"`
	// Successor tells the recipient of a Request or Release to query first when the claim ends.
	Successor bool `json:"successor,omitempty"`
	// Granted and Fitness are set in a Reply.
	Granted bool    `json:"granted,omitempty"`
	Fitness Fitness `json:"-"`
}

// Envelope is a message and its recipient.
type Envelope struct {
	To roles.NodeID
	Message
}

// Reach is a master's evidence that the LAN reaches it, on the link for the address. Higher is better.
type Reach uint8

const (
	ReachNoLink    Reach = iota // it cannot assign the address, or the link has no carrier
	ReachUnknown                // the link has carrier, but nothing has responded
	ReachNeighbour              // another host responds, which may be cut off from the LAN too
	ReachRouter                 // the LAN's router responds
)

// Service is how much a master can serve at the address. Higher is better.
type Service uint8

const (
	ServiceNone         Service = iota // Kubernetes is down
	ServiceAPI                         // its API server responds
	ServiceApplications                // the node is ready
)

// Fitness is how suitable a master is as the holder.
type Fitness struct {
	Reach   Reach
	Service Service
	// Leaving means that it is about to restart, or is being replaced.
	Leaving bool
}

// compare returns a positive number if f is better than other, and a negative one if it is worse.
func (f Fitness) compare(other Fitness) int {
	return cmp.Or(
		cmp.Compare(min(f.Reach, ReachNeighbour), min(other.Reach, ReachNeighbour)),
		cmp.Compare(f.Service, other.Service),
		compareBool(other.Leaving, f.Leaving),
		cmp.Compare(f.Reach, other.Reach), // last, because a master need not have a route through the LAN's router
	)
}

// patience returns how long a holder with this fitness keeps the address after a better master appears.
func (f Fitness) patience() time.Duration {
	switch {
	case f.Leaving:
		return 0
	case f.Reach == ReachNoLink:
		return noLinkHandoverDelay
	}
	return handoverDelay
}

// compareBool orders false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
