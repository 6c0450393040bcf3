package boot

import (
	"bytes"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestWriteInitrd_StartsWithUncompressedMicrocode(t *testing.T) {
	systemtest.Needs(t, "cpio")
	root := newTree(t)
	plain := writeInitrd(t, root, nil)
	putFiles(t, root+"/usr/lib/firmware", map[string]string{
		"intel-ucode/06-97-02": "a", "intel-ucode/06-97-05": "a", "intel-ucode/06-9e-09.initramfs": "b",
		"amd-ucode/microcode_amd.bin": "c", "amd-ucode/README": "text",
	})
	microcode, hasRest := bytes.CutSuffix(writeInitrd(t, root, nil), plain)
	require.True(t, hasRest)
	for vendor, want := range map[string]string{"GenuineIntel": "ab", "AuthenticAMD": "c"} {
		cmd := exec.Command("cpio", "-i", "--to-stdout", "kernel/x86/microcode/"+vendor+".bin")
		cmd.Stdin = bytes.NewReader(microcode)
		got, err := cmd.Output()
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	}
}

func TestWriteNetworkInitrd_IncludesFirmwareOfItsDrivers(t *testing.T) {
	root, dir := newTree(t), t.TempDir()
	putFiles(t, root+"/usr/lib", map[string]string{
		"modules/6.1.0-test/kernel/net/virtio_net.ko": "firmware=nic/a.fw\x00firmware=b.fw\x00firmware=absent.fw\x00",

		"firmware/nic/a-1.2.fw": "a", "firmware/b.fw.zst": "b", "firmware/other.fw": "",
	})
	require.NoError(t, os.Symlink("a-1.2.fw", root+"/usr/lib/firmware/nic/a.fw"))
	var initrd bytes.Buffer
	require.NoError(t, WriteNetworkInitrd(&initrd, root))
	unpack(t, initrd.Bytes(), dir)
	linked, err := os.ReadFile(dir + "/lib/firmware/nic/a.fw")
	require.NoError(t, err)
	require.Equal(t, "a", string(linked))
	require.FileExists(t, dir+"/lib/firmware/b.fw.zst")
	require.NoFileExists(t, dir+"/lib/firmware/other.fw")
}

func TestLinkImageFirmware_ExposesFirmwareOnceImageIsMounted(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, linkImageFirmware(root))
	putFiles(t, root+sysroot+"/usr/lib/firmware", map[string]string{"nic/a.fw": "a"})
	require.FileExists(t, root+"/lib/firmware/updates/nic/a.fw")
}
