// Package identity says who a node is: an Ed25519 key that it made at its first start, bound to the machine's hardware.
//
//   - [Open] reads the [Identity] from the state directory or makes one. On a disk that was cloned it makes another,
//     and moves the rest of the state aside. It can be cut off at any line.
//   - [Identity.Sign] and [Verify] name the use that a signature is for, so that none counts for another.
//   - A [MembershipStatus] is what a site's decisions say about an identity; the site itself is unknown here.
//
// The key never reaches a log, an error or a String method. The file is in docs/PROTOCOL.md.
package identity
