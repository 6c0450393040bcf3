// Package discovery finds the other nodes of a network and keeps the host connected to them.
//   - Peers come from multicast DNS (mdns.go), bootstrap addresses, the address book on disk, peer exchange
//     (exchange.go) and a public DHT (rendezvous.go). Each source works without the others.
//   - One dialer (dialer.go) dials members and bootstrap addresses indefinitely, and other peers for a limited time.
//   - In a crowd, a node without a site dials only three seeds, and a member only its neighbours (dial_plan.go).
//   - Idle connections between members that are not neighbours are closed (idle.go).
//
// Discovered peers are untrusted until they pass admission in package p2p. The wire formats are in docs/reference/protocol.md.
package discovery
