// Package witness gives two machines a third vote without a third copy of the data.
//
// Two voters survive no failure: each of them alone is no majority. A third voter would help, and would need a disk,
// bandwidth and trust for all that the site writes. The voter of this package has no log. What it has promised is a
// [VoteState], some numbers that a [VoteStore] writes to disk on a third machine. On each of the two machines a [Proxy]
// answers in the third voter's name, to the voter on the same machine alone.
//
// Raft needs three promises of a voter, and the ballot keeps them:
//
//   - One vote in each term. The keeper gives it, and writes it down first.
//   - What the voter has acknowledged is in the log of whoever wins later. While both machines run, the speakers
//     acknowledge only what both have on their disks: either may win. When one machine is away, the keeper notes that the
//     other one is alone, and then only that one can have the vote. The note goes when both have everything again.
//   - Who leads can answer reads only while nobody else can be elected. The vote is leased to a leader for a time, and
//     the speaker answers heartbeats while that lasts.
//
// So to etcd, and to Muster's own ledger, the third is an ordinary voter that is out of reach now and then. etcd-io/raft
// discusses the same idea with a proof (issue 133, "Witness").
//
// A witness on the link of the two machines can also help them to open their encrypted disks. This package only carries
// what both sides say about that ([DiskUnlocker]).
package witness
