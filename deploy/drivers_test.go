package deploy

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheckInitrdFinds_RequiresEveryDriverAboveDisk(t *testing.T) {
	root := t.TempDir()
	runTool(t, "sh", "-ec", `cd "$1"; mkdir -p run/muster sys/block; cd sys; sys=$PWD
		bind() { mkdir -p "devices/$1" "module/$2" "drivers/$2"
			ln -s "$sys/module/$2" "drivers/$2/module"; ln -s "$sys/drivers/$2" "devices/$1/driver"; }
		bind pci/port pcieportdrv; bind pci/port/hba isci; bind pci/port/hba/target sd_mod
		bind pci/raid vmd; bind pci/raid/ssd nvme
		for loadable in isci sd_mod vmd nvme; do touch module/$loadable/initstate; done
		mkdir -p devices/pci/port/hba/target/sda devices/pci/raid/ssd/nvme0 devices/virtual/subsys/nvme0n1
		ln -s "$sys/devices/pci/port/hba/target/sda" "$sys/devices/virtual/subsys/nvme0n1" block
		ln -s .. devices/virtual/subsys/nvme0n1/device
		ln -s "$sys/devices/pci/raid/ssd/nvme0" devices/virtual/subsys`, "sh", root)
	require.NoError(t, checkInitrdFinds(root, "/dev/sda"), "another OS has no boot report")

	report := filepath.Join(root, "run/muster/boot.json")
	require.NoError(t, os.WriteFile(report, []byte(`{"modules": ["nvme", "sd_mod"]}`), 0o644))
	for disk, module := range map[string]string{"/dev/sda": "isci", "/dev/nvme0n1": "vmd"} {
		err := checkInitrdFinds(root, disk)
		require.ErrorIs(t, err, ErrNotADisk)
		require.ErrorContains(t, err, "lacks "+module+";")
	}

	require.NoError(t, os.WriteFile(report, []byte(`{"modules": ["isci", "nvme", "sd_mod", "vmd"]}`), 0o644))
	require.NoError(t, checkInitrdFinds(root, "/dev/sda"))
	require.NoError(t, checkInitrdFinds(root, "/dev/nvme0n1"))
}
