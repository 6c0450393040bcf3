// Package membership says which nodes are alive, and carries facts between them. It is SWIM with Lifeguard, by
// hashicorp/memberlist, over the host's streams.
//
//   - A [Membership] is this node's part in one group of nodes, those with the same label. It notices a dead node in
//     seconds and tries lost ones again for ever.
//   - Facts ride on its gossip. Nodes compare digests and fetch what they lack (fact_exchange.go). A node sends its own new
//     fact to its neighbours at once (announce.go).
//   - In a large site a member is connected to few others. What is for one that is far goes through a hub (forward.go).
//
// Nothing that concerns two nodes is decided by what is said here: news of a death is anybody's word. The wire formats
// are in docs/PROTOCOL.md.
package membership
