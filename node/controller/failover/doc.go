// Package failover tells Kubernetes about a lost node, instead of waiting for Kubernetes's own timeouts.
//
// Gossip only raises the suspicion, because it also loses a node whose agent has stopped, and any member can forge it.
// Every master then probes the node's kubelet and follows its Lease, so that a new coordinator needs no time to
// observe. An answer to any master shows that the machine is alive even while K3s restarts. A renewal shows that the
// kubelet reaches an API server. No other node can forge the absence of either. The masters also probe all other nodes
// once, because gossip takes minutes to find that a whole network has failed.
//
// The coordinator acts in three steps, which [decide] chooses:
//
//  1. It withdraws the pods from their Services, and restores them if the node answers.
//  2. It marks the Node and its remaining pods as not ready. A live kubelet reverts that.
//  3. It evicts the stateless pods. This cannot be reverted, so it waits for a missed renewal of the Lease.
//
// Meanwhile, workers leave the API server of a lost master; see [Reconnector].
//
// Stateful pods move only after a user has declared the node powered off; see [Fencer].
//
// All durable state is in Kubernetes, whose reads and writes need quorum. A master in a minority partition therefore
// changes nothing. If Muster stops at any point, Kubernetes continues with its own timeouts.
package failover
