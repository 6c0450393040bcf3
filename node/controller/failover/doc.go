// Package failover tells Kubernetes about a lost node, instead of waiting for Kubernetes's own timeouts.
//
// Gossip only raises the suspicion, because it also loses a node whose agent has stopped. Every master then probes the
// node's kubelet and reads its Lease, so that a new coordinator needs no time to observe. The probe shows that the
// machine is alive even while K3s restarts. The Lease shows that the kubelet reaches any of the masters. No other node
// can forge the absence of either.
//
// The coordinator acts in two steps, which [decide] chooses:
//
//  1. It marks the Node, its pods and their endpoints as not ready. This stops their traffic, and a live kubelet
//     reverts it.
//  2. It evicts the stateless pods. This cannot be reverted, so it waits for two missed renewals of the Lease.
//
// Meanwhile, workers leave the API server of a lost master; see [Reconnector].
//
// Stateful pods move only after a user has declared the node powered off; see [Fencer].
//
// All durable state is in Kubernetes, whose reads and writes need quorum. A master in a minority partition therefore
// changes nothing. If Muster stops at any point, Kubernetes continues with its own timeouts.
package failover
