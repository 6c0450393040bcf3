package vip

import "time"

const (
	// LeaseDuration is how long a granted request is valid, from when it was sent. With renewInterval and
	// retryInterval, the lease survives an outage of 1.4 s.
	LeaseDuration = 2 * time.Second
	renewInterval = 500 * time.Millisecond
	retryInterval = 100 * time.Millisecond

	// ProbeDuration is how long a new holder checks that no other device has the address.
	ProbeDuration = 300 * time.Millisecond

	// lifetimeSlack is how far an address's lifetime may exceed the lease. Lifetimes are whole seconds, so without it
	// any delay of a grant would halve them.
	lifetimeSlack = 300 * time.Millisecond
	// maxKernelDelay is the longest measured time between the end of a lifetime and the removal of the address.
	maxKernelDelay = 330 * time.Millisecond

	// promiseDuration and ProbeDuration together exceed LeaseDuration, lifetimeSlack and maxKernelDelay by 5 %.
	promiseDuration = 2500 * time.Millisecond

	// claimTimeout is how long a new claim may go without a majority.
	claimTimeout = time.Second

	// The successor that the holder named queries first. successorDelay lets the other voters' promises end too. The
	// other masters follow from candidateDelay on, candidateStagger apart, and those without a link last.
	successorDelay   = 20 * time.Millisecond
	candidateDelay   = 200 * time.Millisecond
	candidateStagger = 100 * time.Millisecond
	noLinkDelay      = 500 * time.Millisecond

	// Queries are repeated every retryInterval for fastQueryPeriod, and then every renewInterval.
	fastQueryPeriod = 2 * time.Second

	// peerTimeout is how long after its last grant a master counts as reachable. It covers one lost renewal.
	peerTimeout = 1200 * time.Millisecond

	// noLinkHandoverDelay outlasts a brief loss of carrier. handoverDelay outlasts the time between one master's
	// noticing an etcd election, or the loss or return of the router, and another's.
	noLinkHandoverDelay = 2 * time.Second
	handoverDelay       = 15 * time.Second
)
