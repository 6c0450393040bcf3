// Package restart carries out every planned disruption of a node: an OS upgrade, a reboot, a configuration change, a
// restart of K3s on a master, and a change of the node's name or role.
//
// All follow one sequence, which [Controller] owns. Package roles/rollout is the coordinator's side of it.
//
//	requested ─► granted ─► prepared ─► committed ─► restarting ─► restarted ─► healthy
//	    ▲           │           │
//	    └───────────┴───────────┘ the lease is withdrawn
//
// The decisions are in the pure function step. What differs between them is behind the interface [Handler].
//
// # Guarantees
//
//   - A change that needs a lease is applied only after the ledger has committed the start of that lease.
//   - A lease causes one restart. Only an Apply that was interrupted is repeated.
//   - The node is cordoned only from the grant until the restart.
//   - The node reports the lease's fence as completed only after the restart, and only while it is healthy.
//   - A reboot request survives the agent, but not the boot.
//   - A reboot and a K3s restart do not need a writable state directory.
//
// They hold across a power cut or an agent restart at any point.
//
// [RebootMachine], [RestartAgent] and [PowerOff] act immediately, without a lease.
package restart
