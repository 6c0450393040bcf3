package witness

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/internal/repair/repairtest"
	"github.com/muster-edge/muster/internal/systemtest"
)

const site = "1234"

// clock is a fake clock.
type clock struct{ time.Time }

func (c *clock) now() time.Time { return c.Time }

func (c *clock) advance(d time.Duration) { c.Time = c.Add(d) }

// openStore returns a store that has been open for LeaseDuration.
func openStore(t *testing.T, dir string, c *clock) *VoteStore {
	t.Helper()
	k, err := OpenVoteStore(dir, c.now, repair.Journal{})
	require.NoError(t, err)
	t.Cleanup(func() { _ = k.Close() })
	c.advance(LeaseDuration)
	return k
}

func requireResponse(t *testing.T, k *VoteStore, req Request, granted bool) VoteState {
	t.Helper()
	a, err := k.Apply(site, req)
	require.NoError(t, err)
	require.Equal(t, granted, a.Granted, "%+v: %+v", req, a)
	return a.VoteState
}

func TestVoteStore_PersistsAcrossRestart(t *testing.T) {
	dir, c := t.TempDir(), &clock{time.Unix(1e9, 0)}
	k := openStore(t, dir, c)
	_, err := k.Apply(site, ledgerRequest(OpVote, masterA, 1, 0))
	require.ErrorIs(t, err, ErrNotFound)
	require.NoError(t, k.Create(site, pair))
	requireResponse(t, k, ledgerRequest(OpVote, masterA, 1, 0), true)
	want := requireResponse(t, k, ledgerRequest(OpEnterSolo, masterA, 1, 1), true)
	require.NoError(t, k.Create(site, pair), "Create is idempotent and keeps the vote state")

	_, err = OpenVoteStore(dir, c.now, repair.Journal{})
	require.ErrorIs(t, err, ErrLocked, "two stores could grant the same vote twice")
	require.ErrorContains(t, err, dir)
	require.NoError(t, k.Close())

	k, err = OpenVoteStore(dir, c.now, repair.Journal{})
	require.NoError(t, err)
	requireResponse(t, k, ledgerRequest(OpPreVote, masterA, 2, 0), false) // an earlier lease may still be valid
	c.advance(LeaseDuration)
	requireResponse(t, k, ledgerRequest(OpPreVote, masterA, 2, 0), true)
	require.Equal(t, want, requireResponse(t, k, ledgerRequest(OpVote, masterB, 2, 0), false))
	require.NoError(t, k.Delete(site))
	require.NoError(t, k.Delete(site))
	_, err = k.Apply(site, ledgerRequest(OpVote, masterA, 2, 0))
	require.ErrorIs(t, err, ErrNotFound)
	require.NoError(t, k.Close())
}

func TestVoteStore_LeaseReservesVoteForLeader(t *testing.T) {
	c := &clock{time.Unix(1e9, 0)}
	k := openStore(t, t.TempDir(), c)
	require.NoError(t, k.Create(site, pair))
	requireResponse(t, k, ledgerRequest(OpLead, masterA, 4, 0), true)
	c.advance(LeaseDuration - 1)
	requireResponse(t, k, ledgerRequest(OpVote, masterB, 5, 0), false)
	requireResponse(t, k, ledgerRequest(OpPreVote, masterA, 5, 0), true)
	requireResponse(t, k, etcdRequest(OpVote, masterB, 5, 0), true) // each log has its own lease
	requireResponse(t, k, Request{Op: OpVote, Log: 200, From: masterB, Term: 6}, false)
	c.advance(1)
	requireResponse(t, k, ledgerRequest(OpVote, masterB, 5, 0), true)
}

func TestVoteStore_InvalidatesStaleOrCorruptStateWithoutSpare(t *testing.T) {
	c := &clock{time.Unix(1e9, 0)}
	for name, drop := range map[string]func(t *testing.T, file string, old []byte){
		"an old file came back": func(t *testing.T, file string, old []byte) { require.NoError(t, os.WriteFile(file, old, 0o600)) },
		"the file is empty":     func(t *testing.T, file string, _ []byte) { require.NoError(t, os.Truncate(file, 0)) },
		"the file is too long": func(t *testing.T, file string, old []byte) {
			require.NoError(t, os.WriteFile(file, append(old, strings.Repeat(" ", maxFileSize)...), 0o600))
		},
		"a folder is in its place": func(t *testing.T, file string, _ []byte) {
			require.NoError(t, os.Remove(file))
			require.NoError(t, os.Mkdir(file, 0o700))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			k := openStore(t, dir, c)
			require.NoError(t, k.Create(site, pair))
			require.NoError(t, k.Create("another", pair))
			requireResponse(t, k, ledgerRequest(OpVote, masterA, 1, 0), true)
			old, err := os.ReadFile(k.file(site).File)
			require.NoError(t, err)
			seen := requireResponse(t, k, ledgerRequest(OpEnterSolo, masterA, 1, 1), true)
			require.NoError(t, k.Close())

			require.NoError(t, os.RemoveAll(k.file(site).Dir))
			drop(t, k.file(site).File, old)
			k = openStore(t, dir, c)
			a, err := k.Apply(site, ledgerRequest(OpLead, masterA, 1, seen.Revision))
			if err == nil { // otherwise the file is not writable
				require.True(t, a.Invalid)
				require.False(t, a.Granted)
				requireResponse(t, k, ledgerRequest(OpVote, masterB, 2, 0), false)
			}
			a, err = k.Apply("another", ledgerRequest(OpVote, masterB, 2, 0))
			require.NoError(t, err)
			require.True(t, a.Granted, "each site has its own file")
		})
	}
}

func TestVoteStore_GrantsNothingWhenDiskIsFull(t *testing.T) {
	systemtest.Needs(t, "root")
	dir, c := t.TempDir(), &clock{time.Unix(1e9, 0)}
	require.NoError(t, unix.Mount("muster-test", dir, "tmpfs", 0, "size=64k"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(dir, 0)) })
	k := openStore(t, dir, c)
	require.NoError(t, k.Create(site, pair))
	before := requireResponse(t, k, ledgerRequest(OpVote, masterA, 1, 0), true)

	full := filepath.Join(dir, "full")
	require.ErrorIs(t, os.WriteFile(full, make([]byte, 64<<10), 0o600), syscall.ENOSPC)
	_, err := k.Apply(site, ledgerRequest(OpVote, masterB, 2, 0))
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorIs(t, k.Create("another", pair), syscall.ENOSPC)
	require.Equal(t, before, requireResponse(t, k, ledgerRequest(OpLead, masterA, 1, 1), true))
	c.advance(2 * writeCheckInterval)
	_, err = k.Apply(site, ledgerRequest(OpLead, masterA, 1, 1))
	require.ErrorIs(t, err, syscall.ENOSPC, "the masters learn of a full disk before they need the vote")

	require.NoError(t, os.Remove(full))
	requireResponse(t, k, ledgerRequest(OpVote, masterB, 2, 0), true)
	require.NoError(t, k.Close())
}

func TestVoteStore_GrantsOneOfConcurrentVotes(t *testing.T) {
	c := &clock{time.Unix(1e9, 0)}
	k := openStore(t, t.TempDir(), c)
	require.NoError(t, k.Create(site, pair))
	var wait sync.WaitGroup
	granted := make(chan uint64, 64)
	for from := range uint64(32) {
		wait.Go(func() {
			if a, err := k.Apply(site, ledgerRequest(OpVote, pair[from%2], 1, 0)); err == nil && a.Granted {
				granted <- from % 2
			}
		})
		wait.Go(func() {
			name := string(rune('a' + from))
			if k.Create(name, pair) != nil || k.Delete(name) != nil {
				granted <- 2
			}
		})
	}
	wait.Wait()
	require.Len(t, granted, 16, "a master may ask again")
	for winner := <-granted; len(granted) > 0; {
		require.Equal(t, winner, <-granted)
	}
}

func TestVoteStore_LimitsEntries(t *testing.T) {
	k := openStore(t, t.TempDir(), &clock{time.Unix(1e9, 0)})
	require.NoError(t, k.Create(site, pair))
	for i := range MaxEntries - 1 {
		k.entries["other"+strconv.Itoa(i)] = &storeEntry{} // as if created
	}
	require.ErrorIs(t, k.Create("another", pair), ErrFull)
	require.NoError(t, k.Create(site, pair))
	require.NoError(t, k.Delete(site))
	require.NoError(t, k.Create("another", pair))
}

func TestVoteStore_ForgetsNothingWhenOneFileIsDamaged(t *testing.T) {
	repairtest.SkipSyncs(t)
	base := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(base, "")
		require.NoError(t, err)
		k, err := OpenVoteStore(dir, time.Now, repair.Journal{})
		require.NoError(t, err)
		require.NoError(t, k.Create(site, pair))
		var want Response
		for range 2 { // the first repair must restore the redundancy
			earlier := repairtest.Capture(t, dir)
			from := rapid.SampledFrom(pair[:]).Draw(t, "from")
			want, err = k.Apply(site, ledgerRequest(OpLead, from, want.Votes[LogLedger].Term+1, want.Revision))
			if err == nil && rapid.Bool().Draw(t, "solo") {
				want, err = k.Apply(site, ledgerRequest(OpEnterSolo, from, want.Votes[LogLedger].Term, want.Revision))
			}
			require.NoError(t, errors.Join(err, k.Close()))
			name := rapid.SampledFrom(repairtest.Capture(t, dir).Names()).Draw(t, "file")
			at := float64(rapid.IntRange(0, 30).Draw(t, "at")) / 30
			rapid.SampledFrom(repairtest.Faults).Draw(t, "fault").Apply(t, dir, name, at, earlier)
			k, err = OpenVoteStore(dir, time.Now, repair.Journal{})
			require.NoError(t, err)
			require.Equal(t, want.VoteState, k.entries[site].state)
		}
		require.NoError(t, errors.Join(k.Delete(site), k.Close()))
		require.Equal(t, []string{lockFile}, repairtest.Capture(t, dir).Names())
	})
}

func TestVoteStore_DeleteDuringWriteDoesNotDeadlock(t *testing.T) {
	k := openStore(t, t.TempDir(), &clock{time.Unix(1e9, 0)})
	for range 20 {
		require.NoError(t, k.Create(site, pair))
		results := make(chan error, 1)
		go func() {
			defer close(results)
			for term := range uint64(2) {
				_, err := k.Apply(site, ledgerRequest(OpVote, masterA, term+1, 0))
				results <- err
			}
		}()
		require.NoError(t, <-results)
		require.NoError(t, k.Delete(site)) // races with the second vote
		if err := <-results; err != nil {
			require.ErrorIs(t, err, ErrNotFound)
		}
		require.NoFileExists(t, k.file(site).File)
	}
}
