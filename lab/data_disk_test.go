package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// The test issues no ioctl, so that a broken guard cannot harm the host.
func TestFilesystem_RefusesOneThatTheLabDidNotCreate(t *testing.T) {
	l := labUp(t, Options{Nodes: 1})
	own, dir := l.dataDisk("n1"), t.TempDir()
	link := filepath.Join(dir, "link.img")
	require.NoError(t, os.Symlink(own.persistent.image, link))
	use := func(int, string) error { return nil }
	require.NoError(t, own.persistent.withRoot(use))
	for name, f := range map[string]filesystem{
		"not mounted":         {image: own.persistent.image, dir: dir},
		"another loop device": {image: own.persistent.image, dir: own.oem.dir},
		"link to an image":    {image: link, dir: own.persistent.dir},
		"no image":            {dir: "/"},
	} {
		require.ErrorIs(t, f.withRoot(use), errForeignFilesystem, name)
	}
}

func TestLabKill_LosesUnsyncedWrites(t *testing.T) {
	l := labUp(t, Options{Nodes: 1, Until: MilestoneSeen})
	ctx := t.Context()
	// Another program's sync(2) can save the data, so one loss suffices.
	for range 5 {
		_, err := l.Exec(ctx, "n1", "sh", "-ec", `echo log >/var/log/k3s.log
			for dir in /oem /usr/local; do cd $dir; rm -f f; echo synced >f; sync f .; echo unsynced >>f; done`)
		require.NoError(t, err)
		require.NoError(t, l.Restart(ctx, "n1"))
		require.Equal(t, "log\n", readNodeFile(t, l, "/var/log/k3s.log"))
		if readNodeFile(t, l, "/oem/f")+readNodeFile(t, l, "/usr/local/f") == "synced\nsynced\n" {
			return
		}
	}
	require.Fail(t, "no cut kept exactly the synced writes")
}

func TestLabKill_KeepsWhatTheHostWroteWhileTheNodeWasOff(t *testing.T) {
	l := labUp(t, Options{Nodes: 1})
	require.NoError(t, l.Kill(t.Context()))
	require.NoError(t, os.WriteFile(filepath.Join(l.NodeDir("n1"), "oem", "f"), []byte("kept"), 0o600))
	for range 2 {
		require.NoError(t, l.Restart(t.Context()))
	}
	require.Equal(t, "kept", readNodeFile(t, l, "/oem/f"))
}

func TestLab_PowersOffNodeWithFrozenDisk(t *testing.T) {
	l := labUp(t, Options{Nodes: 1, Until: MilestoneSeen})
	blockWriter := func() {
		require.NoError(t, l.FreezeDisk(t.Context(), "n1"))
		_, err := l.Exec(t.Context(), "n1", "sh", "-c",
			`touch /oem/f >/dev/null 2>&1 & while grep -q '^State:.[RS]' /proc/$!/status; do :; done; test -e /proc/$!`)
		require.NoError(t, err)
	}
	blockWriter()
	require.NoError(t, l.Restart(t.Context()))
	blockWriter() // for Down
}

func TestLongLabKill_WorksWhileTheHostHoldsAFile(t *testing.T) {
	l := labUp(t, Options{Nodes: 1, Until: MilestoneSeen})
	path, data := filepath.Join(l.NodeDir("n1"), "f"), make([]byte, 1<<20)
	filler, err := l.FillDisk(t.Context(), "n1")
	require.NoError(t, err)
	defer filler.Close()
	require.ErrorIs(t, os.WriteFile(path, data, 0o600), unix.ENOSPC)
	require.NoError(t, l.Restart(t.Context()))
	require.NoError(t, os.WriteFile(path, data, 0o600))
}

func TestLabUp_FallsBackToDirectories(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // without mkfs.ext4
	var progress strings.Builder
	l := labUp(t, Options{Nodes: 1, Progress: &progress})
	require.Contains(t, progress.String(), ErrNoDataDisks.Error())
	require.ErrorIs(t, l.CheckDataDisks(), ErrNoDataDisks)
	require.NoError(t, l.Restart(t.Context()))
}
