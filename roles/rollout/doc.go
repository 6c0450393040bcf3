// Package rollout decides who in a site may restart, and when. Most of it is about how the site comes to its operating
// system: which machine takes the image next, how many may be away meanwhile, and when all of them stop because the
// image is bad. But a machine that a person restarts, and K3s on a master, take their turns by the same leases ([RestartRequest]).
//
// Nothing here touches a machine. What the ledger holds, what the machines say of themselves and the time go in; the
// coordinator's next decisions come out. The same input gives the same decisions on every machine.
//
// # The way of an image
//
// A person, a tag or a resource in Kubernetes sets the [Target], once. Nobody tells the machines: every agent
// asks [Status], over its own copy of the decisions, for the [Step] that its machine is in.
//
//	staging ───► waiting ───► draining ───► restarting ───► soaking ───► done
//	              ▲    [GrantLease]   │   [BeginRestart]                      [ReleaseLease]
//	              └──── [ReleaseLease] ───┘
//
// The image first lies on every machine that lives ([MarkStaged]). One machine tries it, the canary. Then the masters
// restart one after another, and then the workers, as many at once as the target allows. From [GrantLease] to [ReleaseLease] a machine
// holds a lease, and the site does without it.
//
// # Requested restarts
//
// Nodes request the other kinds of restart ([Subject]) as soon as they need them, and the planner alone orders them. For
// a configuration the order is: the canary that the user chose, the workers, the masters, the coordinator. A node that
// needs no restart for a configuration applies it at once, without a lease.
//
// # How it is driven
//
// The coordinator calls [StepTimers.Advance] and then [Next] whenever something changes, and at least every minute. It commits
// what [Apply] makes of the decisions, if the [State] is still the one that they were made from. So two operators at
// once, or a coordinator that froze, change nothing by mistake.
//
// # Promises
//
//   - Two masters are never away at once, and no master goes while another one is not well.
//
//   - No more workers are away than the target allows. Those that a person holds are not waited for, and do not count.
//
//   - A lease ends when its holder is well again, or no member any more. Time alone ends one that has begun only where a
//     K3s does not come up again, or where a worker that was asked to restart keeps a master from its certificates.
//
//   - An image that a machine did not stay with halts the rollout. If the machine blames the image, no other of its
//     model tries it.
//
//   - K3s on a master moves by one minor version at a time, and on a worker never before all masters.
//
//   - Every machine that lives ends on the target, or says why not.
package rollout
