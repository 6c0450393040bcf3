// Package decisions is the ledger's replicated state machine: a key/value store with atomic transactions.
//
// # Compatibility
//
// During an upgrade a site runs two versions of Muster, which must derive the same state from the same log. The
// encoding of a [Command], the rules of [State.Apply], the limits in txn.go and the snapshot encoding are therefore
// frozen, and pinned by the vectors in testdata/. Semantics belong to the typed JSON records of package roles, which
// are validated when proposed, never when applied.
//
// The state machine is pure: it uses no disk, network or clock. Package ledger persists and replicates it. Readers get
// an immutable [View].
package decisions
