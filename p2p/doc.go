// Package p2p is the mesh's host: libp2p with a gate in front, so that nodes which were given the same token can speak
// to each other and nobody else can. It knows nothing of sites' decisions beyond what its callers tell it; those live
// in p2p/ledger.
//
// # From the bottom up
//
//   - Below it, package token derives every key from the one secret line, package identity has the node's own key, and
//     package address reads where a node can be reached.
//   - A [Host] only has connections to peers that have proved that they belong (admission.go). Each protocol says
//     whether it is for members or for newcomers too ([Access]).
//   - [Paths] are the ways between the host and others, relays included, and [Topology] say who stays connected to
//     whom in a large site.
//   - Above it, package discovery finds peers and dials them, package facts keeps what each node says about itself, and
//     package membership says who is alive and carries the facts.
//
// # Promises
//
//   - A stranger learns nothing but that something speaks TLS here: no protocol, identify included, runs before
//     admission.
//   - Whoever is not admitted yet costs little, whatever he sends, and keeps nobody else out (package connlimit, preauth.go).
//   - Every decoder has a limit, and malformed input changes nothing.
//   - Whoever starts a goroutine here, or in a package below, waits for it in its Close.
//
// The wire formats are in docs/PROTOCOL.md, with vectors in testdata.
package p2p
