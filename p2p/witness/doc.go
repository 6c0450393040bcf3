// Package witness gives two machines a tiebreaker vote without a third copy of the data.
//
// Two voters tolerate no failure, because neither has a quorum alone. An ordinary third voter would need disk space,
// bandwidth and access to everything that the site writes. This package's voter has no log. Its only state is a
// [VoteState], a few numbers that a [VoteStore] persists on a third machine. On each of the two machines, a [Proxy]
// acts as the third voter towards the local voter only.
//
// Raft requires three guarantees of a voter:
//   - It votes once per term. The store persists a vote before granting it.
//   - Every entry that it acknowledged is in the log of any later leader. While both machines run, the proxies
//     acknowledge only entries that are on both disks, so either may win. When one machine is down, the store records
//     the other as the solo voter, and only that one can get the vote. The record is cleared when both have all entries
//     again.
//   - A leader serves reads only while no other can be elected. The vote is leased to the leader, and the proxy
//     responds to heartbeats only during the lease.
//
// To etcd and to Muster's ledger, the witness is therefore an ordinary voter that is sometimes unreachable.
// etcd-io/raft discusses the same idea, with a proof (issue 133, "Witness").
//
// A standalone witness serves the sites of a roster, each within a [Quota]. Its key can be installed on a second server
// while the first still runs, so a vote state belongs to one incarnation ([Enrolment]).
//
// The witness is also the third voter for the site's virtual IP (package roles/vip).
//
// A witness on the same link as the two machines can also help them unlock their encrypted disks. This package only
// transports those messages ([DiskUnlocker]).
package witness
