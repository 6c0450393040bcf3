package host

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDriverlessControllers_ListsUnboundNetworkAndStorage(t *testing.T) {
	root := t.TempDir()
	write := func(path, text string) {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(root, path)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(root, path), []byte(text+"\n"), 0o644))
	}
	for address, d := range map[string]struct{ class, link string }{
		"0000:00:02.0": {class: "0x030000"}, // a GPU
		"0000:00:0e.0": {class: "0x010400"},
		"0000:01:00.0": {class: "0x020000", link: "driver"},
		"0000:01:00.1": {class: "0x020000", link: "physfn"},
		"0000:02:00.0": {class: "0x020000"},
		"0000:03:00.0": {},
	} {
		dir := "sys/bus/pci/devices/" + address + "/"
		write(dir+"class", d.class)
		write(dir+"vendor", "0x10ec")
		write(dir+"device", "0x8125")
		if d.link != "" {
			write(dir+d.link, "")
		}
	}
	_, known := DriverlessControllers(root)
	require.False(t, known, "without udev")

	write("run/udev/control", "")
	found, known := DriverlessControllers(root)
	require.True(t, known)
	require.Equal(t, []PCIController{
		{Kind: "storage", ID: "10ec:8125", Address: "0000:00:0e.0"},
		{Kind: "network", ID: "10ec:8125", Address: "0000:02:00.0"},
	}, found)

	write("run/udev/queue", "")
	_, known = DriverlessControllers(root)
	require.False(t, known, "while udev loads drivers")
}
