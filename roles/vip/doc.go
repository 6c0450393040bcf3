// Package vip is the lease on a site's virtual IP, as a pure state machine. It has no I/O, clock or goroutines. Package
// node/controller/vip connects it to the mesh and the kernel.
//
// # Protocol
//
// Each master runs a [Node]. The masters are also the voters, along with the witness of a two-master site.
//
//  1. A master that has not heard from a holder for promiseDuration sends a [Query], which binds nobody. A master that
//     can send but not receive therefore blocks no other.
//  2. If a majority would grant the lease, it draws a random claim and sends a [Request] for it. With a majority of
//     grants, it holds the lease until [LeaseDuration] after it sent the request. It renews every renewInterval.
//  3. A [Voter] that grants a request refuses other claims for promiseDuration from its receipt, and all claims for as
//     long after its own start. It stores nothing.
//  4. A master that ends its claim removes the address, and then sends a [Release], which ends the promises early. It
//     does so when the lease expires, and to hand the address over to a master with a better [Fitness].
//
// A site's only master needs nobody's promise, so its lease is permanent. That ends as soon as there is a second master,
// which is before that one votes: a permanent address would outlast an agent that the others have replaced.
//
// # Changing the voters
//
// The ledger's [roles.VIP] record names the voters, and its index is their version. A voter refuses a version older
// than the one it knows. A change goes through a joint version, under which a lease needs a majority of both the old
// and the new voters (as in Raft's joint consensus). Once a master holds the lease under that version, and a majority
// of the old voters knows it, no lease under an older one exists or can be granted. [Node.IsSettled] reports that, and
// the holder completes the change in the ledger. If none does, the coordinator completes it, but only some time after
// those old voters that may have missed the joint version have ceased to be a majority.
//
// # Guarantee
//
// No two nodes have the address at once, under any loss, delay, duplication, partition or restart, provided that:
//   - the rates of their monotonic clocks differ by at most 5 %;
//   - a voter that was removed from the site during a change has stopped, or knows of its removal;
//   - a new holder waits for [ProbeDuration] before it assigns the address;
//   - the agent is not stopped between its call of [Lease.Lifetime] and its next system call, which assigns the address.
//     Linux has no absolute deadline for an address. After such a stop, the agent removes the address again at once;
//   - the kernel removes the address of an agent that has stopped at most maxKernelDelay after [Lease.Lifetime].
package vip
