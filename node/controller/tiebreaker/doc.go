// Package tiebreaker maintains the third vote of a site with two masters, in both the ledger and etcd. The vote is
// hosted by a witness or by one of the masters.
package tiebreaker
