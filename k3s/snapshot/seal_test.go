package snapshot

import (
	"bytes"
	"crypto/sha256"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/snapshot/archive"
)

// fakeEtcdSnapshot returns a function that writes an etcd snapshot of one page with this text.
func fakeEtcdSnapshot(text string) func(io.Writer) error {
	return func(w io.Writer) error {
		sum := sha256.Sum256([]byte(etcdPage(text)))
		_, err := io.WriteString(w, etcdPage(text)+string(sum[:]))
		return err
	}
}

func sealKey(t *testing.T) string {
	t.Helper()
	key, err := NewKey("")
	require.NoError(t, err)
	return key
}

func TestSeal_RoundTripsThroughAnotherMachine(t *testing.T) {
	key := sealKey(t)
	master := newTestStore(t, map[string]string{
		"etcd/member/snap/db": etcdPage("pods"), "../token": "K10c0ffee::server:secret\n",
	})
	taken := time.Unix(1e9, 0).UTC()
	sealed, err := master.Seal(t.Context(), Snapshot{Taken: taken, Cluster: "c0ffee", Reason: "asked"}, key, fakeEtcdSnapshot("pods"))
	require.NoError(t, err)
	files, err := os.ReadDir(master.dir(sealed.Name))
	require.NoError(t, err)
	require.Len(t, files, 2, "nothing is left that is not sealed")
	file, err := master.OpenSealed(sealed)
	require.NoError(t, err)
	text, err := io.ReadAll(file)
	require.NoError(t, err)
	require.NoError(t, file.Close())
	require.Equal(t, sealed.Size, int64(len(text)))
	for _, secret := range []string{"pods", "secret"} {
		require.False(t, bytes.Contains(text, []byte(secret)))
	}

	worker := Store{Root: t.TempDir()}
	output := sealed
	output.Pinned, output.Cluster = true, "another"
	kept, err := worker.Receive(output, bytes.NewReader(text))
	require.NoError(t, err)
	require.False(t, kept.Pinned)
	_, err = worker.Unseal(kept.Name, sealKey(t))
	require.ErrorIs(t, err, archive.ErrWrongKey)
	_, err = worker.Unseal(kept.Name, "secret")
	require.ErrorContains(t, err, "invalid key")
	require.NotContains(t, err.Error(), "secret")
	for range 2 { // repeated, as after a power cut
		opened, err := worker.Unseal(kept.Name, key)
		require.NoError(t, err)
		require.Equal(t, "c0ffee", opened.Cluster, "the sealed metadata overrides what the backup node was told")
		require.Equal(t, taken, opened.Taken)
		_, err = worker.EtcdFile(opened)
		require.NoError(t, err)
		token, err := worker.ServerToken(opened)
		require.NoError(t, err)
		require.Equal(t, "secret", token)
	}
	_, err = worker.ServerToken(kept)
	require.ErrorIs(t, err, ErrNoToken, "the sealed copy hides it")
	all, err := worker.List()
	require.NoError(t, err)
	require.Len(t, all, 2)
}

func TestNewKey_OpensOlderSnapshotsButNotViceVersa(t *testing.T) {
	s, old := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("pods")}), sealKey(t)
	current, err := NewKey(old + "\n")
	require.NoError(t, err)
	before, err := s.Seal(t.Context(), Snapshot{Taken: time.Unix(1e9, 0)}, old, fakeEtcdSnapshot("pods"))
	require.NoError(t, err)
	after, err := s.Seal(t.Context(), Snapshot{Taken: time.Unix(2e9, 0)}, current, fakeEtcdSnapshot("pods"))
	require.NoError(t, err)

	_, err = s.Unseal(after.Name, old)
	require.ErrorIs(t, err, archive.ErrWrongKey)
	for _, snap := range []Snapshot{before, after} {
		_, err = s.Unseal(snap.Name, current)
		require.NoError(t, err)
	}
}

func TestNewKey_DropsOldestIdentitiesAtLimit(t *testing.T) {
	oldest := sealKey(t)
	key, err := NewKey(strings.Repeat(sealKey(t)+"\n", maxIdentities-1) + oldest)
	require.NoError(t, err)
	require.Len(t, strings.Fields(key), maxIdentities)
	require.NotContains(t, key, oldest)
}

func TestUnseal_RejectsTamperedSnapshot(t *testing.T) {
	s, key := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("pods")}), sealKey(t)
	sealed, err := s.Seal(t.Context(), Snapshot{}, key, fakeEtcdSnapshot("pods"))
	require.NoError(t, err)
	opened, err := s.Unseal(sealed.Name, key)
	require.NoError(t, err)
	require.Equal(t, sealed.Taken, opened.Taken)
	require.NoError(t, s.Remove(opened.Name))

	path := filepath.Join(s.dir(sealed.Name), sealedFile)
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	text[len(text)-1]++
	require.NoError(t, os.WriteFile(path, text, 0o600))
	_, err = s.Unseal(sealed.Name, key)
	require.Error(t, err)
	all, err := s.List()
	require.NoError(t, err)
	require.Equal(t, []Snapshot{sealed}, all, "nothing is left")
}

func TestPrune_SealedSnapshotsDoNotDisplaceOthers(t *testing.T) {
	s, key := newTestStore(t, map[string]string{"etcd/member/snap/db": etcdPage("pods")}), sealKey(t)
	before, err := s.SaveOffline(Snapshot{Reason: "before K3s v1.37.0+k3s1"})
	require.NoError(t, err)
	var sealed []Snapshot
	for i := range 5 {
		snap, err := s.Seal(t.Context(), Snapshot{Taken: time.Unix(int64(1e9+i), 0)}, key, fakeEtcdSnapshot("pods"))
		require.NoError(t, err)
		sealed = append(sealed, snap)
	}
	all, err := s.List()
	require.NoError(t, err)
	require.Equal(t, []Snapshot{before, sealed[4], sealed[3], sealed[2], sealed[0]}, all, "the last is the daily one")
}

func TestSelectEvictions_KeepsNewestSealedSnapshot(t *testing.T) {
	open := []Snapshot{{Name: "new", Size: 10}, {Name: "old", Size: 10}}
	sealed := []Snapshot{{Name: "new", Size: 10, Sealed: true}, {Name: "old", Size: 10, Sealed: true}}
	for name, c := range map[string]struct {
		own            []Snapshot
		missing, still int64
		gone           []Snapshot
	}{
		"the oldest is enough":   {own: open, missing: 10, gone: open[1:]},
		"all go":                 {own: open, missing: 11, still: -9, gone: []Snapshot{open[1], open[0]}},
		"of the sealed, one":     {own: sealed, missing: 10, gone: sealed[1:]},
		"disk space for one":     {own: sealed[:1], missing: 10, still: 10},
		"there is none to go":    {missing: 10, still: 10},
		"of the sealed, not all": {own: sealed, missing: 11, still: 1, gone: sealed[1:]},
	} {
		t.Run(name, func(t *testing.T) {
			evicted, still := selectEvictions(c.own, c.missing)
			require.Equal(t, c.gone, evicted)
			require.Equal(t, c.still, still)
		})
	}
}

func TestReceive_DiscardsTruncatedSnapshot(t *testing.T) {
	s := Store{Root: t.TempDir()}
	_, err := s.Receive(Snapshot{Size: 100}, bytes.NewReader(make([]byte, 99)))
	require.ErrorIs(t, err, io.EOF)
	all, err := s.List()
	require.NoError(t, err)
	require.Empty(t, all)
}

func TestStore_KeepsDailyBackupsHoweverManyFollow(t *testing.T) {
	s, start := Store{Root: t.TempDir()}, time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for i := range 4 * (maxDaily + 1) {
		_, err := s.Receive(Snapshot{Taken: start.Add(time.Duration(i) * 6 * time.Hour), Size: 1}, strings.NewReader("x"))
		require.NoError(t, err)
	}
	all, err := s.List()
	require.NoError(t, err)
	require.Len(t, all, maxRetained+maxDaily)
	require.Equal(t, start.AddDate(0, 0, 1), all[len(all)-1].Taken)
	evicted, _ := selectEvictions(all, maxRetained-1)
	require.ElementsMatch(t, all[1:maxRetained], evicted, "nor when the disk is full")
}
