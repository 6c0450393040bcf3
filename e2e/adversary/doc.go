// Package adversary tests the guarantee that the token admits a worker and grants nothing more.
//
// Its property test runs a formed site in one process and in virtual time. The ledger, Raft, gossip, facts, the
// planners, the coordinator's controllers and the admin's commands are real. The network is in memory. The machine is a
// model that stages and boots whatever the rollout requests. Kubernetes, WireGuard and admission are not involved, and
// every attacker is treated as admitted.
//
// Attackers hold only the token. They enrol, publish facts, propose records, forge their copy of the ledger and run
// recoveries, while the masters restart and the network partitions.
//
//	go test ./e2e/adversary -rapid.checks=200   # more histories than the default
package adversary
