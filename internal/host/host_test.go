package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseMounts_DecodesEachLine(t *testing.T) {
	layers := "lowerdir=" + strings.Repeat("/layer:", 10_000)
	rw := []string{"rw"}
	for _, tc := range []struct {
		name, table string
		want        Mount
	}{
		{"optional fields", "2 1 8:1 / /a rw shared:1 new:2 - ext4 /dev/sda1 rw", Mount{"8:1", "/a", "ext4", "/dev/sda1", rw, false}},
		{"escapes", `2 1 0:5 / /a\040b\134040 rw - tmpfs c\011d rw`, Mount{"0:5", `/a b\040`, "tmpfs", "c\td", rw, false}},
		{"dash as source", "2 1 0:5 / /a rw - tmpfs - rw", Mount{"0:5", "/a", "tmpfs", "-", rw, false}},
		{"empty source", "2 1 0:5 / /a rw - tmpfs  rw", Mount{"0:5", "/a", "tmpfs", "", rw, false}},
		{"read-only mount", "2 1 0:5 / /a ro,nodev - tmpfs x rw", Mount{"0:5", "/a", "tmpfs", "x", rw, true}},
		{"read-only file system", "2 1 0:5 / /a rw - tmpfs x ro", Mount{"0:5", "/a", "tmpfs", "x", []string{"ro"}, true}},
		{"long line", "2 1 0:5 / /a rw - overlay x rw," + layers, Mount{"0:5", "/a", "overlay", "x", []string{"rw", layers}, false}},
		{"after a malformed line", "junk\n2 1 0:5 / /a rw - tmpfs x rw", Mount{"0:5", "/a", "tmpfs", "x", rw, false}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			require.Equal(t, []Mount{tc.want}, parseMounts(tc.table+"\n"))
		})
	}
}

func TestMemory_ReturnsBytesOrZero(t *testing.T) {
	for _, tc := range []struct {
		name, meminfo    string
		total, available uint64
	}{
		{"complete", "MemTotal: 4 kB\nMemAvailable: 2 kB\nUnknown: 1\n", 4096, 2048},
		{"total only", "MemTotal: 4 kB\n", 4096, 0},
		{"empty", "", 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			root := t.TempDir()
			require.NoError(t, os.Mkdir(filepath.Join(root, "proc"), 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(root, "proc", "meminfo"), []byte(tc.meminfo), 0o600))
			total, available := Memory(root)
			require.Equal(t, tc.total, total)
			require.Equal(t, tc.available, available)
		})
	}
}

func TestSystemctl_FailureKeepsOutputAndNamesArguments(t *testing.T) {
	bin := t.TempDir()
	t.Setenv("PATH", bin)
	script := "#!/bin/sh\necho \"$@\"; echo inactive >&2; exit 3\n"
	require.NoError(t, os.WriteFile(filepath.Join(bin, "systemctl"), []byte(script), 0o700))

	out, err := Systemctl(t.Context(), "is-active", "k3s")
	require.Equal(t, "is-active k3s\n", out)
	require.EqualError(t, err, "systemctl is-active k3s: exit status 3: inactive")
}
