// Package witness gives two masters a tiebreaker vote without a third copy of the data.
//
// Two voters tolerate no failure, because neither has a quorum alone. An ordinary third voter would need disk space,
// bandwidth and access to everything that the site writes. This package's voter has no log. Its only state is a
// [VoteState], which a [VoteStore] persists on a third machine. On each master, a [Proxy] for each log (the ledger and
// etcd) acts as the third voter towards the local voter only.
//
// # The in-sync set
//
// The state names the masters that have every acknowledged entry of both logs, like Kafka's in-sync replicas. Only they
// get the vote, in either log or for the virtual IP (package roles/vip). So one side of a partition continues with all
// three, and the other with none.
//   - While both are in the set, the proxies acknowledge only entries that are on both disks.
//   - A leader whose entries wait for the other master shrinks the set to itself, by compare-and-set and after a synced
//     write ([DiskGuard]). Only then does its proxy acknowledge entries that one disk has. That is solo mode.
//   - The same master adds the other again, once that has proved in each log that it has every entry.
//
// The proof is an entry that was committed without the tiebreaker. It is valid only while the other master is among the
// voters, so no third node may take its place in a log in which the tiebreaker votes (roles.State.HasFormerTiebreaker).
//
// Raft requires two more guarantees of a voter. It votes once per term, so the store persists a vote before granting it.
// And a leader serves reads only while no other can be elected, so the vote is leased to the leader, and the proxy
// responds to heartbeats only during the lease. To etcd and to Muster's ledger, the tiebreaker is therefore an ordinary
// voter that is sometimes unreachable. etcd-io/raft discusses the same idea, with a proof (issue 133, "Witness").
//
// # The server
//
// A witness serves the sites of a roster, each within a [Quota]. Its key can be installed on a second server while the
// first still runs, so a vote state belongs to one incarnation ([Enrolment]).
package witness
