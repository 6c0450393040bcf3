package sandbox

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// buildProbe builds testdata/probe into dir and returns its path.
func buildProbe(t *testing.T, dir string) string {
	t.Helper()
	path := filepath.Join(dir, "probe")
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", path, "./testdata/probe")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := build.CombinedOutput()
	require.NoError(t, err, string(out))
	return path
}

func TestSandbox_EmulatorIsReadOnly(t *testing.T) {
	emulator := buildProbe(t, shellTree(t))
	before, err := os.ReadFile(emulator)
	require.NoError(t, err)

	results := runAll(t, Tree{Dir: shellTree(t), Emulator: emulator}, time.Minute, "overwrite-emulator")

	require.Contains(t, results[0].Output, "Read-only file system")
	after, err := os.ReadFile(emulator)
	require.NoError(t, err)
	require.Len(t, after, len(before))
}

func TestSandbox_InheritsNoFileDescriptor(t *testing.T) {
	outside := t.TempDir()
	fd, err := unix.Open(outside, unix.O_RDONLY|unix.O_DIRECTORY, 0) // without O_CLOEXEC, as after `flock DIR muster …`
	require.NoError(t, err)
	defer unix.Close(fd)
	const unused = 200 // os/exec overwrites low numbers
	inherited, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD, unused)
	require.NoError(t, err)
	defer unix.Close(inherited)

	results := runAll(t, Tree{Dir: shellTree(t)}, time.Minute,
		fmt.Sprintf(`echo x >/proc/self/fd/%d/escaped`, inherited),
		`cd /proc/self/fd; for fd in *; do [ ! -e $fd ] || echo $fd; done`)

	require.NoFileExists(t, filepath.Join(outside, "escaped"))
	require.Equal(t, "0\n1\n2\n", results[1].Output)
}

func TestSandbox_InheritsNoKeyring(t *testing.T) {
	runtime.LockOSThread() // a session keyring is per thread, and this thread exits with the test
	_, err := unix.KeyctlInt(unix.KEYCTL_JOIN_SESSION_KEYRING, 0, 0, 0, 0)
	require.NoError(t, err)
	key, err := unix.AddKey("user", "muster-test-key", []byte("secret"), unix.KEY_SPEC_SESSION_KEYRING)
	require.NoError(t, err)
	const possessorOnly = 0x3f000000 // KEY_POS_ALL
	require.NoError(t, unix.KeyctlSetperm(key, possessorOnly))

	results := runAll(t, Tree{Dir: shellTree(t)}, time.Minute, `while read line; do echo "$line"; done </proc/keys`)

	require.Zero(t, results[0].Code)
	require.NotContains(t, results[0].Output, "muster-test-key")
}

func TestSandbox_HasItsOwnProcessGroup(t *testing.T) {
	results := runAll(t, Tree{Dir: shellTree(t)}, time.Minute,
		`read pid name state parent group session rest </proc/self/stat; echo $group $session`)
	require.Equal(t, "1 1\n", results[0].Output, "0 is a group outside the PID namespace")
}

func TestSandbox_FiltersSystemCalls(t *testing.T) {
	tree := shellTree(t)
	buildProbe(t, tree)
	for call, want := range map[string]error{
		"keyctl": unix.ENOSYS, "io_uring": unix.ENOSYS, "vsock": unix.EAFNOSUPPORT, "netlink": nil,
	} {
		t.Run(call, func(t *testing.T) {
			require.Equal(t, fmt.Sprint(want), runAll(t, Tree{Dir: tree}, time.Minute, "/probe "+call)[0].Output)
		})
	}
}
