// Package roles defines a site's replicated state: the kinds of ledger record, the [State] that they add up to, and the
// preconditions and effects of each decision. The subpackage planner makes the decisions; code that only stores,
// validates or reads them does not need it.
//
// The package is pure: it uses no I/O, clock, goroutines or randomness. Of Muster, it imports only roles/rollout and
// api/condition.
//
// # Records
//
// The table in record_kinds.go lists every kind of record with its authorization rule, validation and effect on the
// State. [Proposal.Validate] checks a transaction on the coordinator, [ReadState] builds the State from the ledger, and
// [BuildMutations] converts a plan into records. A decision is defined by the records that it writes, and a State is
// derived only from records, so a plan builds on exactly what is later read from the ledger. Checks that need keys or
// signatures are delegated to a [Verifier].
//
// # Decisions
//
// Every [Decision] has preconditions. The ledger enforces them with compare-and-set, so duplicate, late and stale
// proposals change nothing. [Apply] computes a decision's effect.
//
// Every node, not just the coordinator, calls [CanStart] before it starts Kubernetes, and [MustWipe] before it joins
// with existing data.
package roles
