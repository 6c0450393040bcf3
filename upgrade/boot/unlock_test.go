package boot

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

// withMuster returns a machine whose muster binary is script, and the path of its console output.
func withMuster(t *testing.T, script string) (m *machine, output string) {
	t.Helper()
	systemtest.Needs(t, "root")
	output = filepath.Join(t.TempDir(), "console")
	screen, err := os.Create(output)
	require.NoError(t, err)
	t.Cleanup(func() { screen.Close() })
	m = newMachine("", &console{screen: screen}, nil)
	m.chroot.root, m.chroot.muster = "/", filepath.Join(t.TempDir(), "muster")
	require.NoError(t, os.WriteFile(m.chroot.muster, []byte("#!/bin/sh\n"+script), 0o755))
	return m, output
}

func TestUnlockStep_FollowsUnlockerResult(t *testing.T) {
	const partition = "/dev/vda6"
	for name, test := range map[string]struct{ script, device, problem string }{
		"opened": {script: "echo /dev/mapper/$5", device: "/dev/mapper/persistent"},
		"encryption skipped": {
			script: "echo 'muster: the partition contains data' >&2; exit 4", device: partition,
		},
		"fails":     {script: "echo 'muster: no such cipher' >&2; exit 1", problem: "no such cipher"},
		"no output": {script: "exit 0", problem: "was not unlocked"},
	} {
		t.Run(name, func(t *testing.T) {
			m, output := withMuster(t, "[ \"$*\" = 'internal disk open /dev/vda6 persistent' ] || exit 9\necho it waits\n"+test.script+"\n")
			require.NoError(t, m.runStep(Step{Op: OpUnlock, Source: partition, Optional: true}))
			stdout, err := os.ReadFile(output)
			require.NoError(t, err)
			require.Contains(t, string(stdout), "it waits")
			device, err := m.device(partition)
			require.Equal(t, test.device, device)
			require.Equal(t, test.device == "", err != nil)
			if test.problem == "" {
				require.Empty(t, m.problems)
			} else {
				require.Len(t, m.problems, 1)
				require.Contains(t, m.problems[0], test.problem)
			}
			if test.device == "" { // an old ext4 superblock may still be visible
				require.NoError(t, m.runStep(Step{Op: OpCheck, Source: partition}))
				require.ErrorIs(t, m.execute(Step{Op: OpMount, Source: partition, Target: t.TempDir(), Type: "ext4"}), errLocked)
			}
		})
	}
}

// The defaults of mkfs differ between distributions, and a reset uses those of the image.
func TestProbeContent_IgnoresInodesOfFeatures(t *testing.T) {
	systemtest.Needs(t, "mkfs.ext4")
	oneFile := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(oneFile, "data"), nil, 0o600))
	for _, features := range []string{"^orphan_file", "orphan_file", "orphan_file,quota,project"} {
		file := filepath.Join(t.TempDir(), "partition")
		runCommand(t, "mkfs.ext4", "-q", "-O", features, file, "32M")
		require.Equal(t, Unused, ProbeContent(file), features)
		runCommand(t, "mkfs.ext4", "-q", "-F", "-O", features, "-d", oneFile, file)
		require.Equal(t, Used, ProbeContent(file), features)
	}
}

func TestProbeContent_ClassifiesPartition(t *testing.T) {
	systemtest.Needs(t, "mkfs.ext4")
	file := filepath.Join(t.TempDir(), "partition")
	require.NoError(t, os.WriteFile(file, make([]byte, 4096), 0o600))
	require.NoError(t, os.Truncate(file, 32*mib))
	require.Equal(t, Unknown, ProbeContent(file))
	runCommand(t, "mkfs.ext4", "-q", "-F", file)
	require.Equal(t, Unused, ProbeContent(file))

	key := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(key, []byte("key"), 0o600))
	runCommand(t, "cryptsetup", "luksFormat", "--batch-mode", "--type", "luks2", "--label", labelPersistent, "--uuid",
		"01234567-89ab-cdef-0123-456789abcdef", "--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "--key-file", key, file)
	require.Equal(t, Encrypted, ProbeContent(file))
	require.Equal(t, superblock{label: labelPersistent, uuid: "01234567-89ab-cdef-0123-456789abcdef", encrypted: true}, readDevice(file))

	runCommand(t, "mkfs.ext4", "-q", "-F", file)
	require.Equal(t, Unused, ProbeContent(file), "mkfs leaves the first bytes as they were")
	inNamespace(t, func() {
		loop := runCommand(t, "losetup", "-f", "--show", file)
		defer runCommand(t, "losetup", "-d", loop)
		at := t.TempDir()
		require.NoError(t, mount(loop, at, "ext4", "rw"))
		require.Equal(t, Used, ProbeContent(loop), "nothing was written, and it may be soon")
		require.NoError(t, unix.Unmount(at, 0))
	})
	require.Equal(t, Used, ProbeContent(file))
}
