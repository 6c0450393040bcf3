// Package sim simulates sites of up to a thousand nodes in one process and in virtual time, without network, disk or
// wall clock. All random choices (delays, losses, faults, site IDs) come from one seeded generator and all events from
// one queue, so a seed replays a history exactly. A failing test prints its seed, and MUSTER_SIM_SEED=N runs only that
// history.
//
// # Production code and models
//
// Production code makes every decision:
//
//   - planner.PlanFounding, planner.Next, roles.Apply, roles.CanStart and roles.MustWipe, with the inputs that a node
//     would have: its own gossip view, ledger replica and measured durations.
//   - voter.Plan, which makes the masters the Raft voters.
//   - The bootstrap state machine of p2p/founding, with its wire encoding, through [founding.Stepper]. Only signatures
//     are faked, because they are too slow for a thousand nodes.
//   - The timing of membership.LANTiming, ledger.DefaultTiming and p2p/founding.
//
// The rest are small models, whose guarantees are no stronger than the real ones:
//
//   - Gossip (hashicorp/memberlist) is SWIM: one probe per interval, three indirect probes after a timeout, suspicion
//     with confirmation and refutation, and broadcasts to three peers with bounded retransmission. Nodes exchange full
//     state on joining and when acks reveal a difference, and retry lost peers indefinitely, as Muster does.
//     Lifeguard's awareness is omitted, so the model raises more suspicions than Muster.
//   - Raft (hashicorp/raft) is a single log per site. A coordinator is elected, and commits, only with a majority of
//     voters that are up, reachable in both directions and have responsive disks. If partitioned, it steps down when
//     its lease expires. Membership changes take effect on commit. The model cannot reveal bugs in Raft itself, but it
//     does produce what Muster must handle: plans that commit late, twice, or after the next coordinator has also
//     planned.
//   - Each follower streams entries in order from one server, and exposes them once they are on its disk. It detects a
//     broken stream by a timeout or when gossip declares the server dead, and reconnects to another server.
//   - K3s becomes Ready after a few seconds, and its first server generates a CA hash. There is no etcd, so with
//     Kubernetes enabled lost masters are only reported. Their replacement is covered by the property tests of package
//     planner and by the scenarios.
//   - Discovery connects a crowd of nodes without a site only to its seeds. There are no hubs: members all connect.
//   - Streams retransmit lost packets. Datagrams (mDNS) can be lost.
//
// # Invariants
//
// After every commit and every disk write:
//
//   - A node bootstraps at most one site, and keeps a promise until it is aborted.
//   - Each epoch has one Kubernetes cluster, and no node joins before its CA is committed.
//   - An epoch with a CA is never superseded.
//   - Addresses and names are unique, and an address is permanent.
//   - There are never more masters than requested.
//   - Commits need a quorum, and no voter change loses it.
//   - No replica moves backwards.
//
// At the end, after all faults are repaired, every member has a role or the planner explains why not, the masters are
// the voters, and no replacement is incomplete.
package sim
