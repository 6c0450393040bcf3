// Package planner decides who is what in a site: which nodes found it, who is a master and who a worker, which address
// and which name each has, who initialises the Kubernetes cluster, who follows a master that is lost, and who holds the
// virtual address. What a site can decide at all, and what that means, is package roles.
//
// It is pure. Facts, decisions and a duration go in, proposed decisions and conditions come out; it does no I/O, has no
// clock, no goroutine and no randomness, and imports nothing of Muster but roles and api/condition. The same input
// gives the same output on every machine, whatever the order of its slices.
//
// # How it is driven
//
// Before there is a site, [PlanFounding] turns the nodes that see each other into the one record that genesis agrees
// on, or into the conditions that say what is missing. Afterwards the coordinator calls [Next] with the state that the
// ledger holds and the health that it observed itself, proposes the decisions in their order, and calls again
// whenever something changes. Next is idempotent: once its decisions are applied ([roles.Apply]) it has none left. A
// plan may also be applied only up to some decision, because every prefix is a state that Next carries on from.
//
// Every node consults [Explain] when somebody asks what it waits for.
//
// # Promises
//
//   - A Kubernetes cluster is initialised once per cluster epoch {n, init node, CA hash}. Nobody else starts before
//     the CA hash is committed. An epoch that has one is never superseded here.
//
//   - Addresses come from a counter and are never given twice in the life of a site. An identity keeps its address.
//
//   - Names are unique among the members. An identity keeps its name; a removed member's name is free again.
//
//   - There are never more masters than asked, and a static role is obeyed or refused with a reason.
//
//   - No member stays without a role for no reason: it has one, or [Plan] says why not.
//
//   - No wall clocks are compared. A node counts as gone after it was seen dead for long enough by the coordinator in
//     office, see [roles.Input].
//
//   - There is one replacement at a time. A master that is lost while the control plane forms is replaced after a
//     grace; one of a formed control plane only when gossip and etcd on all other live masters call it dead for the
//     policy's replace_after, and never when that costs a majority, when it holds a reboot lease, or when it is the
//     only one.
//
//   - A master's place that nobody could take when it came free is given to a worker later, if that leaves an odd
//     number of masters. Where roles do not change by themselves (DynamicRoles false) it goes to who joins next.
//
//   - Nothing that holds cluster data becomes something else without a wipe (see [roles.MustWipe] and [roles.RoleGeneration]).
package planner
