package procfs

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func golden(t testing.TB, name string) []byte {
	content, err := os.ReadFile(filepath.Join("testdata", name))
	require.NoError(t, err)
	return content
}

func TestParseNetDev_ReturnsBothDirections(t *testing.T) {
	links, err := ParseNetDev(golden(t, "dev"))
	require.NoError(t, err)
	require.Equal(t, map[string]Traffic{
		"lo":   {},
		"eth0": {Received: 1042253, Sent: 1188980972},
	}, links)
	require.EqualValues(t, 1042253+1188980972, links["eth0"].Total())
}

func TestParseNetDev_RejectsMalformedColumns(t *testing.T) {
	_, err := ParseNetDev([]byte("  eth0: 1 2 3\n"))
	require.ErrorContains(t, err, `link "eth0" has 3 counters, want 16`)
	_, err = ParseNetDev([]byte("  eth0: x 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0\n"))
	require.ErrorContains(t, err, "parse /proc/net/dev")
}

func TestParseLocalAddresses_SkipsDuplicatesAndLoopback(t *testing.T) {
	addresses, err := ParseLocalAddresses(golden(t, "fib_trie"))
	require.NoError(t, err)
	require.Equal(t, []netip.Addr{netip.MustParseAddr("10.1.0.3"), netip.MustParseAddr("192.168.80.1")}, addresses)
}

func TestParseLocalAddresses_RejectsInvalidAddress(t *testing.T) {
	_, err := ParseLocalAddresses([]byte("/32 host LOCAL\n"))
	require.ErrorContains(t, err, "parse /proc/net/fib_trie")
}

func TestParsePrivateMemory_SumsDirtyAndSwap(t *testing.T) {
	private, err := ParsePrivateMemory(golden(t, "smaps_rollup"))
	require.NoError(t, err)
	require.EqualValues(t, 16584*1024, private)

	private, err = ParsePrivateMemory([]byte("\nPrivate_Dirty: 1 kB\nSwap: 2 kB\n"))
	require.NoError(t, err)
	require.EqualValues(t, 3*1024, private)
}

func TestParsePrivateMemory_RejectsMalformedInput(t *testing.T) {
	_, err := ParsePrivateMemory(nil)
	require.ErrorContains(t, err, "parse /proc/PID/smaps_rollup: no Private_Dirty")
	_, err = ParsePrivateMemory([]byte("\nPrivate_Dirty: 1 MB\nSwap: 1 kB\n"))
	require.ErrorContains(t, err, "want a number of kB")
}

func TestReadUsage_ReadsLiveProcess(t *testing.T) {
	usage, err := ReadUsage(os.Getpid())
	require.NoError(t, err)
	require.Positive(t, usage.PrivateMemory)
	require.Positive(t, usage.CPUTime)

	const unusedPID = 1 << 30 // above the kernel's largest process ID
	_, err = ReadUsage(unusedPID)
	require.Error(t, err)
}

func FuzzParsers(f *testing.F) {
	for _, name := range []string{"dev", "fib_trie", "smaps_rollup"} {
		f.Add(golden(f, name))
	}
	f.Fuzz(func(t *testing.T, content []byte) {
		// No input may cause a panic.
		_, _ = ParseNetDev(content)
		_, _ = ParseLocalAddresses(content)
		_, _ = ParsePrivateMemory(content)
	})
}
