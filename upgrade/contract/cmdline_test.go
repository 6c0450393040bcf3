package contract

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestCmdline_JoinsArgumentsAndSkipsComments(t *testing.T) {
	tree := t.TempDir()
	cmdline, err := Cmdline(tree)
	require.NoError(t, err)
	require.Empty(t, cmdline)
	writeFile(t, tree, cmdlineFile, "# the NIC's fault\npcie_aspm=off  quiet # why\r\n\n\tmemmap=4K$0x1000 i8042.nomux")
	cmdline, err = Cmdline(tree)
	require.NoError(t, err)
	require.Equal(t, "pcie_aspm=off quiet memmap=4K$0x1000 i8042.nomux", cmdline)
}

func TestContractCheck_RejectsInvalidCmdline(t *testing.T) {
	systemtest.Needs(t, "root")
	tree := completeTree(t, buildInit(t))
	for text, want := range map[string]string{
		"quiet\nacpi_osi=\"Windows 2020\"": "line 2",
		"a='b'":                            "not a kernel argument",
		`a=b\`:                             "not a kernel argument",
		"a=${mac}":                         "not a kernel argument",
		"a || b":                           "not a kernel argument",
		"-- single":                        "not a kernel argument",
		"a=\x00":                           "not a kernel argument",
		"root=/dev/sda1":                   "root is reserved",
		"panic=0":                          "panic is reserved",
		"muster.reset":                     "muster.reset is reserved",
		strings.Repeat("quiet ", 200):      "the limit is 1024",
	} {
		writeFile(t, tree, cmdlineFile, text)
		violations := Check(tree, "linux/amd64")
		require.Len(t, violations, 1, text)
		require.Equal(t, "/"+cmdlineFile, violations[0].Path)
		require.Contains(t, violations[0].Reason, want)
	}
}

func FuzzCmdline(f *testing.F) {
	f.Add("# why\npcie_aspm=off memmap=4K$0x1000\n")
	f.Fuzz(func(t *testing.T, text string) {
		cmdline, _ := parseCmdline(text)
		require.False(t, strings.ContainsAny(cmdline, "'\"\\{}\n\r\x00"), cmdline)
	})
}
