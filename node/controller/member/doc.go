// Package member maintains what a node needs as a member of a site: its record in the ledger, its Raft voter
// membership, and the site's secrets, which are sealed to the nodes that need them.
package member
