// Package security tests two guarantees: a pending machine learns and changes nothing, and a stolen worker cannot
// control the site through Muster's protocols.
//
// Its property tests run a formed site in one process and in virtual time. The ledger, Raft, gossip, facts, the
// planners, the coordinator's controllers and the admin's commands are real. The network is in memory. The machine is a
// model that stages and boots whatever the rollout requests. Kubernetes, WireGuard and the handshake are not involved:
// every attacker has the token.
//
// Attackers enrol, publish facts, propose records, forge their copy of the ledger and run recoveries,
// while the masters restart and the network partitions.
//
//	go test ./e2e/security -rapid.checks=200   # more histories than the default
package security
