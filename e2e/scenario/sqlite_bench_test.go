package scenario

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/e2e/section"
)

// BenchmarkSQLitePowerCut counts the acknowledged writes that the only master loses in a power cut. Killing a lab node
// leaves the page cache intact, so K3s's data directory is on a separate file system whose unsynced data the benchmark
// can discard.
func BenchmarkSQLitePowerCut(b *testing.B) {
	config := newConfig(b)
	config.MinimumNodes = 1
	s := startSite(b, 1, config)
	s.waitReady(readyTimeout)
	s.cutPower("n1")
	disk := moveToLoopDisk(b, filepath.Join(s.NodeDir("n1"), "var-lib-rancher"))
	require.NoError(b, s.Start(b.Context(), "n1"))
	s.waitReady(readyTimeout)
	w := s.startWriter("n1")
	var lostWrites []int
	var lostTime []time.Duration
	checked := 0
	for b.Loop() {
		// The cut comes at a random point of SQLite's checkpoints and of the kernel's writeback.
		target := checked + 20 + rand.N(120)
		s.eventually(readyTimeout, "writes are acknowledged", func() error { return w.checkCountAbove(target) })
		time.Sleep(rand.N(time.Second))
		cut := time.Now()
		disk.dropUnsynced()
		s.cutPower("n1")
		disk.remount()
		acked := w.snapshot().acked[checked:]
		checked += len(acked)
		require.NoError(b, s.Start(b.Context(), "n1"))
		s.waitReady(readyTimeout)

		stored, err := s.kubectl("get", "configmaps", "-o", "jsonpath={.items[*].metadata.name}")
		require.NoError(b, err)
		names := strings.Fields(stored)
		lost := slices.DeleteFunc(acked, func(name string) bool { return slices.Contains(names, name) })
		var window time.Duration
		if len(lost) > 0 {
			sent, err := strconv.ParseInt(strings.Split(lost[0], "-")[1], 10, 64) // see writeLoop
			require.NoError(b, err)
			window = cut.Sub(time.Unix(0, sent))
		}
		lostWrites, lostTime = append(lostWrites, len(lost)), append(lostTime, window)
	}
	body := fmt.Sprintf(sqlitePowerCutSection, describeK3s(), len(lostWrites), checked,
		section.Quantile(lostWrites, 0.5), section.Quantile(lostWrites, 1),
		section.Quantile(lostTime, 0.5).Seconds(), section.Quantile(lostTime, 1).Seconds())
	b.Log(lostWrites, "\n"+body)
	if path := os.Getenv("MUSTER_BENCH_OUT"); path != "" {
		require.NoError(b, section.Write(path, "SQLitePowerCut", body, "make -C e2e/bench faults BENCH=SQLitePowerCut"))
	}
}

const sqlitePowerCutSection = `## Data loss after a power cut with a single master

On %s, with kine and SQLite on ext4. A client creates a ConfigMap, waits 0.2 s, and repeats.
Each of %d cuts discards what the kernel has not written to the disk. %d writes were acknowledged in all.

| per power cut | median | worst |
| --- | --- | --- |
| acknowledged writes lost | %d | %d |
| age of the oldest lost write | %.1f s | %.1f s |
`

// loopDisk is an ext4 file system in a file, mounted on dir.
type loopDisk struct {
	t          testing.TB
	image, dir string
}

// moveToLoopDisk mounts a file system on dir that has a copy of its contents.
func moveToLoopDisk(t testing.TB, dir string) *loopDisk {
	d := &loopDisk{t: t, image: filepath.Join(t.TempDir(), "disk"), dir: dir}
	d.shell(`mkfs.ext4 -q -d "$2" "$1" 2G && mount -o loop "$1" "$2"`)
	t.Cleanup(func() { d.shell(`umount --lazy "$2"`) })
	return d
}

func (d *loopDisk) shell(script string) {
	d.t.Helper()
	out, err := exec.Command("sh", "-c", script, "sh", d.image, d.dir).CombinedOutput()
	require.NoError(d.t, err, string(out))
}

// dropUnsynced stops all I/O at once, without writing dirty pages or the journal.
func (d *loopDisk) dropUnsynced() {
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	dir, err := os.Open(d.dir)
	require.NoError(d.t, err)
	defer dir.Close()
	require.NoError(d.t, unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush))
}

// remount mounts a copy of the image, because another lab's mount namespace may still hold the stopped file system.
func (d *loopDisk) remount() {
	d.shell(`umount --lazy "$2" && cp --sparse=always "$1" "$1.new" && mv "$1.new" "$1" && mount -o loop "$1" "$2"`)
}
