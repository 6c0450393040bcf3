// Package founding is how a site comes to be, once. Machines that have the same token, see each other and belong to no
// site agree on one record, the [Genesis]: who founds the site, who its first masters are, which addresses and which
// policy it has. What comes out is a [Certificate]; each founder starts its ledger from it, with the record as the
// first entry.
//
// # What it promises
//
//   - A machine founds one site, never two: no two sites share a founder.
//   - All founders come to the same outcome. Whoever was off when the site came to be asks the others for it.
//   - Power may fail on any line. A promise or a vote is on the disk before anybody hears of it.
//   - A majority of the founding masters can always end a founding: as a site, or given up. Without them nobody can.
//     Then [Founding.WaitReasons] names who is away. If they never return, an operator takes this node out with
//     [Founding.Abandon]; if they do return, there may be two sites.
//
// # The protocol in one paragraph
//
// A node that is about to propose calls the roll: who is here, and free? Then it asks every founder for a promise; a
// founder gives one only while it has no other. With all promises in hand the founding masters vote: single-decree
// Paxos, whose value is "commit" or "abort", with the proposer's ballot 0 as the fast path. A majority of equal votes
// on one ballot is the outcome, for ever. "Commit" can only be voted for with all promises, so two sites never share a
// founder; "abort" frees those who promised, and as it needs the majority that the site's Raft would need to elect
// anybody, an aborted site can never start. Whoever notices that the proposer is gone takes over with a higher ballot:
// it must repeat what a majority may already have chosen, and is free to abort otherwise.
//
// Why votes have more than one round: suppose that one of three masters voted to commit, one refused for ever, and one
// died. With a single round nobody could finish or give up before the dead one came back.
//
// # Where to read
//
// A [Founding] gives the machine its clock, disk and network; a [Stepper] lets a simulation do that. The machine
// (machine.go) hands each message to one of the steps, in the order in which they are taken: roll_call.go, promise.go,
// paxos.go, outcome.go. An undecided record is an attempt (attempt.go). docs/PROTOCOL.md has the messages.
package founding
