// Package tiebreaker maintains the third vote of a site with two masters, in both the ledger and etcd. A witness stores
// the vote's state; package p2p/witness explains the protocol.
//
// The coordinator creates the state and then records the [roles.Tiebreaker]. That joins the ledger's voters, etcd and the
// virtual IP's voters. A retiring one leaves etcd, the virtual IP's voters and the ledger's, in this order, and each only
// while the other voters have quorum without it. The next one is recorded after that, so two never count at once.
package tiebreaker
