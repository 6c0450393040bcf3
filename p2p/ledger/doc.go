// Package ledger holds the Raft-replicated state of a site: its members, their roles and addresses, and the secrets
// sealed to them.
//
// # Writes
//
// The masters are the Raft voters. Any node may propose a [decisions.Txn]. The author signs the proposal, and any voter
// forwards it to the coordinator (the Raft leader). The coordinator authorizes and commits it, and the change is
// streamed to all other nodes. Every node, voter or not, keeps a replica on disk and serves reads from it, so the state
// remains readable without quorum and directly after boot.
//
// Package decisions applies the log, by frozen rules. Semantics belong to the typed JSON records of package roles,
// which are validated when proposed, never when applied.
//
// # Reads
//
// Reads are local and may lag behind the coordinator by the replication delay. A proposer reads its own writes:
// [Ledger.Propose] returns once the local replica holds the result. The index never decreases, even across a restart.
package ledger
