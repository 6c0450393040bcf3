// Package rollout plans when a site's nodes may restart. Most of it concerns rolling OS upgrades: which machine
// upgrades next, how many may be unavailable, and when a faulty image halts the rollout. Requested reboots, K3s
// restarts on masters, and changes of a node's name or role use the same leases ([RestartRequest]).
//
// The package is pure. It maps the ledger state, the machines' reported status and the time to the coordinator's next
// decisions. The same input gives the same decisions on every machine.
//
// # Upgrades
//
// The site's configuration names [State.Target], or delegates that. No commands are sent to machines: each agent
// derives its own [Step] from its replica, as [Status] does.
//
//	staging ───► waiting ───► draining ───► restarting ───► soaking ───► done
//	              ▲    [GrantLease]   │   [BeginRestart]                      [ReleaseLease]
//	              └──── [ReleaseLease] ───┘
//
// The image is first staged on every online machine ([MarkStaged]). One canary tries it. Then the masters restart one
// at a time, followed by the workers, as many at once as the [Strategy] allows. From [GrantLease] to [ReleaseLease] a
// machine holds a lease and is considered unavailable.
//
// # Workloads
//
// A node assesses a new image or configuration on its own, and the coordinator assesses it by the cluster's workloads
// ([Trial]). Its [Assessment] is an input of the planner. It can delay a lease at three points: the grant, the
// confirmation after the drain ([ConfirmLease]), and the release. A wait that lasts gives up the leases ([StallTrial]).
// Evidence against the change rolls it back ([FailTrial]), and the rollback shows whether to quarantine it ([Suspect]).
//
// # Applications
//
// A target may be a bundle, which has an [Application]. Every node stages it together with the OS image. When no
// upgrade is pending and no lease is held, the planner puts it on trial ([BeginTrial]). The coordinator's application
// reconciler installs [State.DesiredApplication], and commits the verdict. A trial takes no lease.
//
// # Requested restarts
//
// Nodes request the other kinds of restart ([Subject]) as soon as they need them, and the planner alone orders them.
// For a configuration the order is: the canary that the user chose, the workers, the masters, the coordinator. A node
// that needs no restart for a configuration applies it at once, without a lease.
//
// # Usage
//
// The coordinator calls [StepTimers.Advance] and then [Next] on every change, and at least once a minute. It commits
// the result of [Apply] with compare-and-set on the [State], so concurrent users or a stalled coordinator cannot commit
// stale decisions.
//
// # Guarantees
//
//   - Two masters never restart at once, and no master restarts while another is unhealthy.
//   - No more workers are unavailable than the [Strategy] allows. Held workers are neither waited for nor counted.
//   - A lease is released when its holder is healthy again or is no longer a member. A started lease times out only if
//     K3s or a new configuration does not recover, or if a worker's requested restart keeps a master from loading its
//     certificates.
//   - A rollback on any machine halts the rollout. If the machine blames the image, no other machine of its model tries
//     it.
//   - A change is done only when every workload of its baseline works. One that breaks a workload is rolled back.
//   - K3s on a master advances one minor version at a time, and is never newer on a worker than on any master.
//   - An application is tried only after its OS, and a rollback returns only to one that has passed its trial, never
//     across one that forbids it.
//   - An [Interruption] begins outside the maintenance window only if it is urgent, is a repair, has nothing to interrupt,
//     or completes a change of the number of masters.
//   - Every online machine reaches the target or reports why not.
package rollout
