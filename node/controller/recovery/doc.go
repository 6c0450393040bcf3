// Package recovery plans the recovery of a site that has permanently lost its quorum, and moves this node to the ledger
// generation that a recovery has started.
package recovery
