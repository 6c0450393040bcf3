package etcd

import (
	"errors"
	"fmt"
	"math/rand"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/storage/wal"
)

// starts is the environment variable that makes the test binary start etcd on a directory. It needs a subprocess,
// because etcd exits on corrupt data.
const starts = "ETCD_STARTS_WITH"

func TestCheck_AgreesWithEtcdOnCorruption(t *testing.T) {
	if dir := os.Getenv(starts); dir != "" {
		c := configure(t, "only")
		c.Dir = dir
		readAll(t, c)
		return
	}
	wal.SegmentSizeBytes = 1 << 14
	c := configure(t, "only")
	c.SnapshotCount, c.SnapshotCatchUpEntries, c.MaxWalFiles = 50, 10, 2
	c.BackendBatchInterval, c.BackendBatchLimit = 0, 0
	whole := c.Dir
	func() {
		etcd, err := embed.StartEtcd(c)
		require.NoError(t, err)
		defer etcd.Close()
		client := v3client.New(etcd.Server)
		for i := range 400 {
			_, err := client.Put(t.Context(), fmt.Sprint("key-", i%200), strings.Repeat("value ", 50))
			require.NoError(t, err)
		}
	}()
	require.NoError(t, Check(whole))

	random := rand.New(rand.NewSource(1))
	for round := range 40 {
		dir := t.TempDir()
		require.NoError(t, os.CopyFS(dir, os.DirFS(whole)))
		what := damage(t, random, dir)
		found := Check(dir)
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), starts+"="+dir)
		out, err := cmd.CombinedOutput()
		forgets := found != nil && strings.Contains(found.Error(), "its log ends") // etcd may not notice a truncated log
		if errors.Is(found, ErrCorrupt) != (err != nil) && !forgets {
			t.Errorf("round %d: %s: %v; etcd: %v: %s", round, what, found, err, out[max(0, len(out)-1500):])
		}
		t.Logf("round %d: %s: %v", round, what, found)
	}
}

// damage corrupts one file, as a power cut or bad disk would.
func damage(t *testing.T, random *rand.Rand, dir string) string {
	files, err := filepath.Glob(dir + "/member/*/*")
	require.NoError(t, err)
	if random.Intn(2) == 0 {
		files = []string{dir + "/member/snap/db"}
	}
	path := files[random.Intn(len(files))]
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	at := random.Intn(min(len(text), 1<<18)+1) &^ 511 // the rest is preallocated and unused
	end := min(len(text), at+1<<(9+random.Intn(8)))
	what := ""
	switch random.Intn(5) {
	case 0:
		what, text = "empty", nil
	case 1:
		what, text = fmt.Sprint("ends at ", at), text[:at]
	case 2:
		what = fmt.Sprintf("zeros from %d to %d", at, end)
		clear(text[at:end])
	case 3:
		what = fmt.Sprintf("noise from %d to %d", at, end)
		random.Read(text[at:end])
	case 4:
		require.NoError(t, os.Remove(path))
		return filepath.Base(path) + " is gone"
	}
	require.NoError(t, os.WriteFile(path, text, 0o600))
	return filepath.Base(path) + ": " + what
}

func readAll(t *testing.T, c *embed.Config) {
	etcd, err := embed.StartEtcd(c)
	require.NoError(t, err)
	defer etcd.Close()
	<-etcd.Server.ReadyNotify()
	_, err = v3client.New(etcd.Server).Get(t.Context(), "key-", clientv3.WithPrefix())
	require.NoError(t, err)
}
