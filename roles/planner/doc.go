// Package planner computes a site's decisions: its founders, each node's role, address and name, the master that
// initialises the Kubernetes cluster, and the successor of a lost master. Package roles defines the decisions and their
// effects.
//
// The planner is pure. It maps facts, committed state and durations to proposed decisions and conditions. It uses no
// I/O, clock, goroutines or randomness, and of Muster it imports only roles and api/condition. The same input gives the
// same output on every machine, regardless of the order of its slices.
//
// # Usage
//
// Before a site exists, [PlanFounding] maps the discovered nodes to a genesis record, or to conditions that explain
// what is missing. Afterwards the coordinator calls [Next] with the ledger's state and its own health observations,
// proposes the decisions in order, and repeats on every change. Next is idempotent: once its decisions are applied
// ([roles.Apply]), it returns none. Any prefix of a plan is also a valid state from which Next continues.
//
// Any node can call [Explain] to report what a member waits for.
//
// # Guarantees
//
//   - A Kubernetes cluster is initialised once per cluster epoch {n, init node, CA hash}. No other node starts before
//     the CA hash is committed, and the planner never supersedes an epoch that has one.
//   - Addresses come from a counter and are never reused. An identity keeps its address.
//   - Names are unique among members. A removed member's name is free again, but a number is not reused. A node is
//     renamed only while no storage is bound to its name.
//   - There are never more masters than configured. A preferred role or name is reached, or the [Plan] explains why not.
//   - A working node gets another name or role only after it has drained under a lease, one node at a time. The
//     exceptions are a user's request, a node that takes the place of a failed one, and a promotion for which a site that
//     is a master short has waited too long.
//   - A master is renamed, or gives its role to a preferred node, only among three or more healthy masters. These changes
//     end, even if a preferred machine keeps failing (see reassignment.go).
//   - Every replacement ends. Only the time in which its successor waits for a tiebreaker or an image does not count.
//   - Every member has a role, or the [Plan] explains why not.
//   - Wall clocks are never compared. A node is considered lost only after the current coordinator has observed it as
//     unreachable for long enough; see [roles.Input].
//   - Only one replacement runs at a time. A master that is lost while the control plane forms is replaced after a
//     grace period. In a formed control plane, a master is replaced only after gossip and etcd on all other live
//     masters have reported it unreachable for the policy's replace_after. It is never replaced if that would lose
//     quorum, if it holds a reboot lease, or if it is the only master.
//   - One of two masters with a tiebreaker is demoted under the same rules even if it has no successor. The other becomes
//     the only master.
//   - A tiebreaker never votes with a third master unless both of its own masters vote too (see third_master.go).
//   - A master slot that could not be filled at once goes to a worker later, provided that leaves an odd number of
//     masters. Without DynamicRoles it goes to the next node that joins.
//   - A node with cluster data never changes its role without a wipe (see [roles.MustWipe] and [roles.RoleGeneration]).
package planner
