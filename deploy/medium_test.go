package deploy

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade"
)

const customerConfig = "#cloud-config\np2p.network_token: the-token-of-a-customer\n"

func TestMedium_CopyReplacesConfiguration(t *testing.T) {
	for name, build := range map[string]func(context.Context, DiskOptions, upgrade.Image, func(string)) (Result, error){
		"disk": makeDisk, "iso": makeISO,
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			original, out := filepath.Join(dir, "original"), filepath.Join(dir, "copy")
			o := DiskOptions{Out: original, Config: []byte(customerConfig), ExtraCmdline: "quiet", Firmware: FirmwareBoth}
			_, err := build(t.Context(), o, newFakeImage(t), nil)
			require.NoError(t, err)
			m, err := OpenMedium(t.Context(), original)
			require.NoError(t, err)
			require.Equal(t, name == "iso", m.IsISO)
			require.Equal(t, fakeID, m.Identity)
			require.Equal(t, customerConfig, string(m.Config))
			require.Equal(t, "quiet", m.ExtraCmdline)

			m.Config, m.ExtraCmdline = []byte("#cloud-config\nhostname: test"), "quiet psi=0"
			require.NoError(t, m.Copy(t.Context(), out, nil))
			copied, err := OpenMedium(t.Context(), out)
			require.NoError(t, err)
			require.Equal(t, m.Config, bytes.TrimSpace(copied.Config))
			require.Equal(t, m.ExtraCmdline, copied.ExtraCmdline)
			require.NoError(t, copied.WithImage(func(root string) error {
				_, err := os.Stat(filepath.Join(root, "boot/vmlinuz"))
				return err
			}))
			if m.IsISO {
				starts := runTool(t, "xorriso", "-indev", out, "-report_el_torito", "plain")
				require.Regexp(t, `El Torito boot img : +1 +BIOS +y`, starts)
				require.Regexp(t, `El Torito boot img : +2 +UEFI +y`, starts)
			}
			requireNoLeaks(t, dir)
		})
	}
}

func TestOpenMedium_RefusesUsedDisk(t *testing.T) {
	disk := filepath.Join(t.TempDir(), "disk.raw")
	r, err := makeDisk(t.Context(), DiskOptions{Out: disk, Firmware: FirmwareBoth}, newFakeImage(t), nil)
	require.NoError(t, err)
	m, err := OpenMedium(t.Context(), disk)
	require.NoError(t, err)
	require.Nil(t, m.Config)

	for index, name := range map[int]string{partOEM: "muster/identity", partPersistent: "ledger"} {
		p := r.Partitions[index]
		edit := func(do func(path string) error) {
			require.NoError(t, upgrade.WithLoop(disk, true, unix.LoopInfo64{Offset: uint64(p.Start)}, func(device string) error {
				return upgrade.WithMount(device, func(dir string) error { return do(filepath.Join(dir, name)) })
			}))
		}
		edit(func(path string) error { return os.WriteFile(path, nil, 0o600) })
		_, err = OpenMedium(t.Context(), disk)
		require.ErrorIs(t, err, ErrNotAMedium)
		require.ErrorContains(t, err, name)
		edit(os.Remove)
	}
}
