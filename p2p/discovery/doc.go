// Package discovery finds the other nodes of a network and keeps the host connected to them.
//
//   - Whoever it may be is sighted by multicast DNS (mdns.go), at bootstrap addresses, in the address book on disk, by
//     peers that are asked for theirs (exchange.go), and in a public DHT (rendezvous.go). Each works without the
//     others.
//   - One dialer (dialer.go) dials them: members and bootstrap addresses for ever, others for a while.
//   - One rule closes connections that nobody uses, between members that are far from each other (idle.go).
//
// What it hears proves nothing: admission, in package p2p, decides who belongs. The wire formats are in
// docs/PROTOCOL.md.
package discovery
