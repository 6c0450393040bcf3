package ledger

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/p2p/ledger/storage"
	"github.com/muster-edge/muster/roles"
)

// damageRun is a site whose files are damaged. It runs in a synctest bubble.
type damageRun struct {
	*testSite
	acked map[string]uint64 // the index of each acknowledged write
}

func runDamage(t *testing.T, nodes, masters int, scenario func(*testing.T, *damageRun)) {
	repairtest.SkipSyncs(t)
	synctest.Test(t, func(t *testing.T) {
		s := &damageRun{testSite: newSite(t, nodes, masters), acked: map[string]uint64{}}
		s.timing = DefaultTiming()
		s.timing.SnapshotInterval, s.timing.SnapshotThreshold, s.timing.TrailingLogs = 5*time.Second, 8, 2
		s.found().waitForIndex(s.coordinator().Index())
		scenario(t, s)
	})
}

// write reports whether a write through n is acknowledged.
func (s *damageRun) write(n *testNode) bool {
	name := fmt.Sprintf("w%x", rand.Uint64())
	index, err := n.Propose(s.t.Context(), dnsTxn(name, "10.0.0.1", 0))
	if err == nil {
		s.acked[name] = index
	}
	return err == nil
}

func (s *damageRun) mustWrite(count int) {
	s.t.Helper()
	for range count {
		require.True(s.t, s.write(s.coordinator()))
	}
}

func (s *damageRun) stopAll() {
	for _, n := range s.nodes {
		n.stop()
	}
}

// requireHealed requires that every master votes again, and that every node has every acknowledged write.
func (s *damageRun) requireHealed() {
	s.t.Helper()
	for start := time.Now(); slices.ContainsFunc(s.nodes, (*testNode).lacksVote); time.Sleep(time.Second) {
		require.Less(s.t, time.Since(start), 2*time.Minute, "a master has no vote")
		c := s.coordinator().Ledger
		_, _ = c.ReconcileVoters(s.t.Context(), Masters(c.View()), 0) // the loop retries
	}
	s.mustWrite(1)
	c := s.coordinator()
	s.waitForIndex(c.Index())
	for name, index := range s.acked {
		require.Equal(s.t, index, c.View().IndexOf(roles.DNSKey(name)))
	}
	for _, n := range s.nodes {
		require.Equal(s.t, c.List(""), n.List(""))
	}
}

func (n *testNode) lacksVote() bool { return n.Status().AwaitsVote }

func (n *testNode) image() repairtest.Image {
	synctest.Wait() // no write is in progress
	return repairtest.Capture(n.site.t, n.dir)
}

// damage damages the middle of the last file whose name ends in suffix.
func (n *testNode) damage(suffix string, fault repairtest.Fault, earlier repairtest.Image) {
	names := slices.DeleteFunc(n.image().Names(), func(name string) bool { return !strings.HasSuffix(name, suffix) })
	fault.Apply(n.site.t, n.dir, names[len(names)-1], 0.5, earlier)
}

// damageAny damages a random file, and prefers those that change with every write.
func (n *testNode) damageAny(rng *rand.Rand, earlier repairtest.Image) {
	names := n.image().Names()
	if rng.IntN(4) > 0 {
		names = slices.DeleteFunc(names, func(name string) bool {
			return !strings.HasPrefix(name, "raft") && !strings.HasPrefix(name, "replica")
		})
	}
	name := names[rng.IntN(len(names))]
	fault := repairtest.Faults[rng.IntN(len(repairtest.Faults))]
	n.site.t.Logf("%s is %s", filepath.Join(n.dir, name), fault)
	fault.Apply(n.site.t, n.dir, name, rng.Float64(), earlier)
}

// The third master misses writes, and the site is switched off. The first loses them, and the second boots last.
func TestLedger_DamagedVoterFormsNoQuorumWithOutdatedOne(t *testing.T) {
	cases := map[string]func(*testNode, repairtest.Image){
		"the votes are reverted": func(n *testNode, earlier repairtest.Image) { n.damage(".db", repairtest.Reverted, earlier) },
		// As if the voter had acknowledged the entries, but not yet learnt that they are committed.
		"all but the watermark is reverted": func(n *testNode, earlier repairtest.Image) {
			earlier["raft.watermark"] = n.image()["raft.watermark"]
			earlier.Restore(n.site.t, n.dir)
		},
	}
	for _, fault := range []repairtest.Fault{repairtest.Emptied, repairtest.Truncated, repairtest.Deleted, repairtest.Reverted} {
		cases["the log is "+string(fault)] = func(n *testNode, earlier repairtest.Image) { n.damage(".wal", fault, earlier) }
	}
	cases["an entry is corrupted"] = func(n *testNode, _ repairtest.Image) {
		image := n.image()
		for name, content := range image {
			if filepath.Ext(name) == ".wal" {
				image[name] = bytes.Replace(content, []byte("10.0.0.1"), []byte("10.0.0.3"), 1)
			}
		}
		image.Restore(n.site.t, n.dir)
	}
	for name, damage := range cases {
		t.Run(name, func(t *testing.T) {
			runDamage(t, 3, 3, func(t *testing.T, s *damageRun) {
				damaged, intact, outdated := s.nodes[0], s.nodes[1], s.nodes[2]
				s.stopAll()
				earlier := damaged.image()
				damaged.restart()
				intact.restart()
				s.mustWrite(3)
				s.stopAll()
				damage(damaged, earlier)

				damaged.restart()
				outdated.restart()
				require.False(t, s.write(outdated))
				require.False(t, s.write(damaged))
				require.True(t, damaged.lacksVote())
				require.DirExists(t, filepath.Join(damaged.dir, storage.Dir+repair.Suffix))
				intact.restart()
				s.requireHealed()
				intact.stop()
				s.mustWrite(1)
			})
		})
	}
}

// No node can tell that its whole disk was reverted. docs/explanation/architecture.md states this limit.
func TestLedger_RevealsDivergenceAfterWholeDiskIsReverted(t *testing.T) {
	runDamage(t, 3, 3, func(t *testing.T, s *damageRun) {
		reverted, intact, outdated := s.nodes[0], s.nodes[1], s.nodes[2]
		earlier := reverted.image()
		outdated.stop()
		s.mustWrite(5)
		s.waitForIndex(s.coordinator().Index())
		s.stopAll()
		earlier.Restore(t, reverted.dir)
		reverted.restart()
		outdated.restart()
		c := s.coordinator()
		intact.restart()
		eventually(t, "the copy that is ahead notices", func() bool {
			return errors.As(intact.Sync(t.Context()), new(*DivergedError))
		})
		for c.Index() < intact.Index() {
			s.mustWrite(1)
		}
		require.Equal(t, c.Index(), intact.Index())
		require.NotEqual(t, c.View().Digest(), intact.View().Digest())
	})
}

// runRandomDamage damages one file of one node at a time, while others are outdated, down or partitioned.
func runRandomDamage(t *testing.T, seed uint64, rounds int) {
	runDamage(t, 4, 3, func(t *testing.T, s *damageRun) {
		rng := rand.New(rand.NewPCG(seed, 0))
		pick := func(among int) *testNode { return s.nodes[rng.IntN(among)] }
		for range rounds {
			victim := pick(4)
			earlier := victim.image()
			s.net.Isolate(pick(3).id())
			for range rng.IntN(6) {
				s.write(pick(3))
			}
			seen := victim.Index()
			victim.stop()
			for range rng.IntN(8) {
				pick(4).stop()
			}
			s.net.Heal()
			victim.damageAny(rng, earlier)
			for _, i := range rng.Perm(4) {
				n := s.nodes[i]
				if n.Ledger == nil {
					n.restart()
				}
				if index := n.Index(); n == victim && index > 0 {
					require.GreaterOrEqual(t, index, seen)
				}
				s.write(n)
			}
			s.requireHealed()
		}
	})
}

func TestLedger_KeepsAckedWritesUnderRandomDamage(t *testing.T) { runRandomDamage(t, 1, 8) }

func TestLongLedger_KeepsAckedWritesUnderRandomDamage(t *testing.T) {
	for seed := range uint64(10) {
		t.Run(fmt.Sprint(2+seed), func(t *testing.T) { runRandomDamage(t, 2+seed, 30) })
	}
}

func TestOpen_RepairsAnyFileOfSoleMaster(t *testing.T) {
	runDamage(t, 1, 1, func(t *testing.T, s *damageRun) {
		n := s.nodes[0]
		earlier := n.image()
		s.mustWrite(8)
		time.Sleep(2 * s.timing.SnapshotInterval)
		require.NoError(t, n.replica.WriteSnapshot(n.mustSnapshot().state))
		s.mustWrite(2)
		site, want := n.Site(), n.List("")
		n.stop()
		good := n.image()
		require.Subset(t, good.Names(), []string{"raft/raft.snapshot", "replica.snapshot"})
		for _, name := range good.Names() {
			for _, fault := range repairtest.Faults {
				t.Logf("%s is %s", name, fault)
				good.Restore(t, n.dir)
				fault.Apply(t, n.dir, name, 0.5, earlier)
				n.restart()
				require.Equal(t, want, n.List(""), "restored immediately, or the node would initialise its cluster again")
				require.Equal(t, site, n.Site())
				s.mustWrite(1)
				n.stop()
			}
		}
	})
}

func TestOpen_ResumesRepairAfterPowerCut(t *testing.T) {
	runDamage(t, 2, 1, func(t *testing.T, s *damageRun) {
		n := s.nodes[0]
		cut := errors.New("power cut")
		for _, file := range []string{".wal", "raft.watermark"} {
			for _, step := range []string{"raft.damaged", "ledger.json", "raft"} {
				n.stop()
				n.damage(file, repairtest.Emptied, nil)
				cfg := n.config()
				cfg.afterStep = func(name string) error { return map[string]error{step: cut}[name] }
				_, err := Open(cfg)
				require.ErrorIs(t, err, cut)
				n.restart()
				s.requireHealed()
			}
		}
	})
}

// fullDisk is a disk on which only Raft's preallocated files can be written.
type fullDisk struct{}

func (fullDisk) Append(*os.File, []byte) error  { return syscall.ENOSPC }
func (fullDisk) WriteFile(string, []byte) error { return syscall.ENOSPC }

func TestOpen_LeavesSoleMasterToAdminIfAnotherCopyMayBeNewer(t *testing.T) {
	for name, lose := range map[string]func(*testNode){
		"the log":                   func(n *testNode) { n.damage(".wal", repairtest.Emptied, nil) },
		"the log and its watermark": func(n *testNode) { require.NoError(n.site.t, storage.Remove(n.dir)) },
	} {
		t.Run(name, func(t *testing.T) {
			runDamage(t, 2, 1, func(t *testing.T, s *damageRun) {
				master, worker := s.nodes[0], s.nodes[1]
				master.stop()
				master.configure = func(c *Config) { c.disk = fullDisk{} }
				master.restart()
				s.mustWrite(1)
				s.waitForIndex(master.Index())
				master.stop()
				lose(master)
				master.configure = nil
				master.restart()
				require.False(t, s.write(master))
				require.True(t, master.Survey(t.Context())[0].AwaitsVote)

				master.recover(worker.mustSnapshot(), Recovery{})
				require.Subset(t, master.List(""), worker.List(""))
				s.mustWrite(1)
			})
		})
	}
}

func TestOpen_NeverStartsEmpty(t *testing.T) {
	runDamage(t, 1, 1, func(t *testing.T, s *damageRun) {
		n := s.nodes[0]
		good := n.image()
		n.stop()
		for _, lost := range [][]string{
			{metaFile, "spare"},
			{storage.Dir, "replica.log"},
			{storage.Dir, "raft.watermark", "replica.log", "replica.watermark"},
		} {
			good.Restore(t, n.dir)
			for _, name := range lost {
				require.NoError(t, os.RemoveAll(filepath.Join(n.dir, name)))
			}
			for range 2 {
				_, err := Open(n.config())
				require.True(t, durable.IsCorrupt(err), "without %v: %v", lost, err)
			}
		}
	})
}

func TestOpen_StopsVotingOnDiskThatKeepsFailing(t *testing.T) {
	runDamage(t, 1, 1, func(t *testing.T, s *damageRun) {
		n := s.nodes[0]
		n.configure = func(c *Config) {
			c.Repairs = repair.Journal{Dir: filepath.Dir(n.dir)}
			c.Log = slog.New(slog.DiscardHandler)
		}
		for range repair.Limit + 1 {
			s.mustWrite(1)
			n.stop()
			n.damage(".wal", repairtest.Emptied, nil)
			n.restart()
		}
		require.ErrorIs(t, n.SetVoter(true), repair.ErrLimit)
		require.Len(t, n.List(roles.DNSKey("")), len(s.acked), "workloads can start")
		require.NoError(t, os.Remove(n.cfg.Repairs.Path()))
		require.NoError(t, n.SetVoter(true))
		s.requireHealed()
	})
}

func TestOpen_RebuildsReplicaFromOwnLogOrFromMaster(t *testing.T) {
	runDamage(t, 4, 3, func(t *testing.T, s *damageRun) {
		s.mustWrite(3)
		master, worker := s.coordinator(), s.nodes[3]
		want := master.List("")
		s.waitForIndex(master.Index())
		synctest.Wait()
		s.stopAll()
		master.damage("replica.log", repairtest.Corrupted, nil)
		worker.damage("replica.log", repairtest.Truncated, nil)
		damaged := worker.image()["replica.log"]

		worker.restart()
		require.Empty(t, worker.List(""), "an older copy could list a user who was removed")
		require.True(t, worker.IsProvenMaster(master.id()))
		kept, err := os.ReadFile(filepath.Join(worker.dir, "replica.log"+repair.Suffix))
		require.NoError(t, err)
		require.Equal(t, damaged, kept)
		master.restart()
		require.Equal(t, want, master.List(""))
		s.waitForIndex(master.Index())
		require.Equal(t, want, worker.List(""))
	})
}
