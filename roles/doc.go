// Package roles holds what a site decides: every kind of record that its ledger has, what they come to together (a
// [State]), and what each decision requires and means. Who decides is package planner below it; those who only keep,
// check or read decisions need not know it.
//
// It does no I/O, has no clock, no goroutine and no randomness, and imports nothing of Muster but the planner whose
// record the site's target is.
//
// # Records
//
// The table of all kinds of records is in record_kinds.go: who may propose what, what must hold, and what it means to the
// planner. [Proposal.Validate] is the coordinator's look at a transaction, [ReadState] what the decisions come to, and
// [BuildMutations] turns a plan into records. A decision is nothing but the records that it writes, and a [State] nothing but
// what the records say: what a plan builds on is therefore what is read from the ledger after it. What takes keys and
// signatures comes in as [Verifier].
//
// # Decisions
//
// Every [Decision] names what must still hold when it commits. A ledger that checks this with compare-and-set makes a
// duplicate, a late or a stale proposal change nothing. [Apply] is the meaning of a decision.
//
// Every node, not just the coordinator, consults [CanStart] before it starts Kubernetes, and [MustWipe] before it joins
// with data that it already holds.
package roles
