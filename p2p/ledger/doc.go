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
//
// # Damaged storage
//
// [Open] detects the damage, loss or reversion of any one file. It restores metadata from a spare, and the replica from
// the Raft log or from a master; the view is empty, not older, until then. A voter that lost part of its log or its
// votes becomes a new Raft server (raft_storage.go). A node cannot detect that a log was reverted together with its
// watermark, as in a restored disk image. [Ledger.Sync] and the views' digests reveal the divergence that may follow.
package ledger
