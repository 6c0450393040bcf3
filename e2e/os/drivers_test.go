package os_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade/boot"
)

// backportsSystem is hardwareSystem with the newest kernel that Debian offers.
var backportsSystem = system{
	name: "backports", variants: hardwareSystem.variants, kernel: "linux-image-amd64/trixie-backports",
	arch: hardwareSystem.arch,
}

// bootStage is the first stage of a boot that needs a device.
type bootStage int

const (
	inImage         bootStage = iota
	inInitrd                  // disks, keyboards and watchdogs
	inNetworkInitrd           // NICs, for PXE
)

// device is a device that QEMU cannot emulate, or that stands for a class of them.
type device struct {
	alias  string // as in the device's modalias file
	driver string
	stage  bootStage
	// firmware has patterns for the files that this revision of the chip needs. Revisions share an ID.
	firmware []string
}

// pci returns the alias of a PCI device from its vendor, device and class, as lspci -nn shows them.
func pci(vendor, id, class uint32) string { return pciSubsystem(vendor, id, 0, class) }

func pciSubsystem(vendor, id, subsystem, class uint32) string {
	return fmt.Sprintf("pci:v%08Xd%08Xsv%08Xsd%08Xbc%02Xsc%02Xi%02X", vendor, id, vendor, subsystem,
		class>>16, class>>8&0xff, class&0xff)
}

// usb returns the alias of a USB device's first interface, given its class, subclass and protocol.
func usb(vendor, id, class uint32) string {
	return fmt.Sprintf("usb:v%04Xp%04Xd0100dc00dsc00dp00ic%02Xisc%02Xip%02Xin00", vendor, id,
		class>>16, class>>8&0xff, class&0xff)
}

func nic(vendor, id uint32, driver string, firmware ...string) device {
	return device{pci(vendor, id, 0x020000), driver, inNetworkInitrd, firmware}
}

func wifi(vendor, id, subsystem uint32, driver string, firmware ...string) device {
	return device{pciSubsystem(vendor, id, subsystem, 0x028000), driver, inImage, firmware}
}

func bootDevice(alias, driver string) device { return device{alias, driver, inInitrd, nil} }

func peripheral(alias, driver string) device { return device{alias, driver, inImage, nil} }

// commonMachines lists the devices of ten machines. cpu is the file with the processor's microcode.
var commonMachines = []struct {
	name, cpu string
	devices   []device
}{
	{"Intel NUC 11", "intel-ucode/06-8c-01", []device{
		nic(0x8086, 0x15f2, "igc"),
		wifi(0x8086, 0xa0f0, 0x0074, "iwlwifi", "iwlwifi-QuZ-a0-hr-b0-*.ucode"),
		bootDevice(pci(0x144d, 0xa80a, 0x010802), "nvme"),
		bootDevice(pci(0x8086, 0xa0ed, 0x0c0330), "xhci_pci"),
		bootDevice(pci(0x8086, 0xa0a3, 0x0c0500), "i2c_i801"),
		bootDevice("platform:iTCO_wdt", "iTCO_wdt"),
		bootDevice(usb(0x046d, 0xc31c, 0x030101), "usbhid"),
	}},
	{"N100 mini PC with i226 and eMMC", "intel-ucode/06-be-00", []device{
		nic(0x8086, 0x125c, "igc"),
		wifi(0x8086, 0x54f0, 0x0244, "iwlwifi", "iwlwifi-so-a0-hr-b0-*.ucode"),
		bootDevice(pci(0x8086, 0x54c4, 0x080501), "sdhci_pci"),
		bootDevice("mmc:block", "mmc_block"),
		bootDevice(pci(0x8086, 0x54ff, 0x010901), "ufshcd_pci"),
		peripheral(pci(0x8086, 0x54a8, 0x078000), "intel_lpss_pci"),
	}},
	{"N100 till with Realtek", "intel-ucode/06-be-00", []device{
		nic(0x10ec, 0x8168, "r8169", "rtl_nic/rtl8168h-2.fw"),
		nic(0x10ec, 0x8125, "r8169", "rtl_nic/rtl8125b-2.fw", "rtl_nic/rtl8125d-1.fw"),
		wifi(0x10ec, 0xc821, 0, "rtw88_8821ce", "rtw88/rtw8821c_fw.bin"),
		bootDevice(pci(0x8086, 0x54d3, 0x010601), "ahci"),
		peripheral(usb(0x04b8, 0x0e28, 0x070102), "usblp"),
		peripheral(usb(0x0403, 0x6001, 0xffffff), "ftdi_sio"),
		peripheral(usb(0x2c7c, 0x0125, 0xff0000), "option"),
		{usb(0x0bda, 0x8153, 0xffff00), "r8152", inNetworkInitrd, []string{"rtl_nic/rtl8153b-2.fw"}},
	}},
	{"Ryzen mini PC", "amd-ucode/microcode_amd_fam19h.bin", []device{
		nic(0x10ec, 0x8126, "r8169", "rtl_nic/rtl8126a-2.fw", "rtl_nic/rtl8126a-3.fw"),
		wifi(0x14c3, 0x0616, 0, "mt7921e", "mediatek/WIFI_RAM_CODE_MT7922_1.bin"),
		wifi(0x10ec, 0xb852, 0, "rtw89_8852be", "rtw89/rtw8852b_fw*.bin"),
		bootDevice(pci(0x1022, 0x790b, 0x0c0500), "sp5100_tco"),
		peripheral(pci(0x1022, 0x14f3, 0x060000), "k10temp"),
	}},
	{"Lenovo ThinkCentre M70q", "intel-ucode/06-97-05", []device{
		nic(0x8086, 0x1a1c, "e1000e"),
		wifi(0x8086, 0x7af0, 0x0094, "iwlwifi", "iwlwifi-so-a0-gf-a0-*.ucode", "iwlwifi-so-a0-gf-a0.pnvm"),
		bootDevice(pci(0x8086, 0x467f, 0x010400), "vmd"),
	}},
	{"Dell PowerEdge R650", "intel-ucode/06-6a-06", []device{
		nic(0x14e4, 0x165f, "tg3", "tigon/tg3.bin"),
		nic(0x14e4, 0x168e, "bnx2x", "bnx2x/bnx2x-e2-*.fw"),
		nic(0x8086, 0x159b, "ice", "intel/ice/ddp/ice.pkg"),
		bootDevice(pci(0x1000, 0x10e2, 0x010400), "megaraid_sas"),
		bootDevice(pci(0x1000, 0x00e6, 0x010700), "mpt3sas"),
		peripheral("acpi:IPI0001:", "ipmi_si"),
	}},
	{"HPE ProLiant DL360 Gen10", "intel-ucode/06-55-07", []device{
		nic(0x8086, 0x1572, "i40e"),
		nic(0x1077, 0x8070, "qede", "qed/qed_init_values_zipped-*.bin"),
		bootDevice(pci(0x9005, 0x028f, 0x010700), "smartpqi"),
		bootDevice(pci(0x103c, 0x3300, 0x0c0300), "uhci_hcd"),
		peripheral(pci(0x103c, 0x3306, 0x088000), "hpwdt"),
	}},
	{"Hyper-V generation 2", "", []device{
		{"vmbus:635161f83edfc546913ff2d2f965ed0e", "hv_netvsc", inNetworkInitrd, nil},
		bootDevice("vmbus:d96361baa104294db60572e2ffb1dc7f", "hv_storvsc"),
		bootDevice("vmbus:6dad12f9172bea48bd65f927a61c7684", "hyperv_keyboard"),
		bootDevice("vmbus:1df6c444444400449d52802e27ede19f", "pci_hyperv"),
		peripheral("vmbus:dc7450528589e2468057a307dc18a502", "hv_balloon"),
	}},
	{"VMware", "", []device{
		nic(0x15ad, 0x07b0, "vmxnet3"),
		bootDevice(pci(0x15ad, 0x07c0, 0x010700), "vmw_pvscsi"),
		bootDevice(pci(0x1000, 0x0054, 0x010700), "mptsas"),
	}},
	{"Proxmox", "", []device{
		{"virtio:d00000001v00001AF4", "virtio_net", inNetworkInitrd, nil},
		bootDevice("virtio:d00000008v00001AF4", "virtio_scsi"),
		bootDevice(pci(0x8086, 0x25ab, 0x088000), "i6300esb"),
		peripheral("virtio:d00000005v00001AF4", "virtio_balloon"),
	}},
}

// This test boots nothing.
func TestLongOSImage_HasDriversOfCommonMachines(t *testing.T) {
	for _, s := range []system{hardwareSystem, backportsSystem} {
		t.Run(s.name, func(t *testing.T) {
			root := s.image(t).root
			checkPackageDatabase(t, root)
			microcode, initrd := splitInitrd(t, root)
			var network bytes.Buffer
			require.NoError(t, boot.WriteNetworkInitrd(&network, root))
			trees := map[bootStage]string{
				inInitrd: unpackArchives(t, initrd), inNetworkInitrd: unpackArchives(t, initrd, network.Bytes()),
			}
			for _, m := range commonMachines {
				t.Run(m.name, func(t *testing.T) {
					for _, d := range m.devices {
						checkDevice(t, d, root, trees[d.stage])
					}
					if m.cpu != "" {
						update, err := os.ReadFile(root + "/usr/lib/firmware/" + m.cpu)
						require.NoError(t, err)
						assert.True(t, bytes.Contains(microcode, update), "the initrd lacks %s", m.cpu)
					}
				})
			}
		})
	}
}

// checkDevice checks that the image at root has a device's driver and firmware, and so does the unpacked initrd unless
// it is "".
func checkDevice(t *testing.T, d device, root, initrd string) {
	t.Helper()
	kernels, err := os.ReadDir(root + "/usr/lib/modules")
	require.NoError(t, err)
	modprobe := func(args ...string) string {
		args = append([]string{"--config", os.DevNull, "--dirname", root, "--set-version", kernels[0].Name()}, args...)
		out, _ := exec.Command("modprobe", args...).Output() // prints nothing for an unknown device
		return string(out)
	}
	assert.Contains(t, strings.Fields(modprobe("--resolve-alias", d.alias)), d.driver, d.alias)

	firmwareDirs := []string{root + "/usr/lib/firmware/"}
	if initrd != "" {
		firmwareDirs = append(firmwareDirs, initrd+"/lib/firmware/")
		for line := range strings.Lines(modprobe("--show-depends", d.driver)) {
			if file, isModule := strings.CutPrefix(strings.TrimSpace(line), "insmod "); isModule {
				assert.FileExists(t, initrd+"/modules/"+strings.TrimSuffix(filepath.Base(file), ".xz"))
			}
		}
	}
	for _, dir := range firmwareDirs {
		for _, pattern := range d.firmware {
			files, err := filepath.Glob(dir + pattern)
			require.NoError(t, err)
			if assert.NotEmpty(t, files, "%s needs %s", d.driver, dir+pattern) {
				_, err := os.Stat(files[0])
				assert.NoError(t, err, "a link must lead to a file")
			}
		}
	}
}

// splitInitrd returns the plain archive at the start of an image's initrd, and the compressed one that follows.
func splitInitrd(t *testing.T, root string) (microcode, compressed []byte) {
	t.Helper()
	initrd, err := os.ReadFile(root + "/boot/initrd")
	require.NoError(t, err)
	microcode, rest, found := bytes.Cut(initrd, []byte("TRAILER!!!"))
	require.True(t, found)
	return microcode, bytes.TrimLeft(rest, "\x00")
}

// unpackArchives unpacks compressed archives over each other, as Linux does, and returns the directory.
func unpackArchives(t *testing.T, archives ...[]byte) string {
	t.Helper()
	dir := t.TempDir()
	for _, archive := range archives {
		plain, err := zstd.NewReader(bytes.NewReader(archive))
		require.NoError(t, err)
		cpio := exec.Command("cpio", "-idu", "--quiet")
		cpio.Dir, cpio.Stdin = dir, plain
		out, err := cpio.CombinedOutput()
		plain.Close()
		require.NoError(t, err, "%s", out)
	}
	return dir
}

func TestHardware_BootsBackportsKernel(t *testing.T) {
	parallel(t)
	disk := newOverlay(t, backportsSystem.disk(t, testName(t), siteConfig(t, 1, false)))
	m := startMachine(t, vm.Options{Disk: disk, Firmware: vm.UEFI, Controller: vm.NVMe, NIC: "e1000e"})
	requireDrivers(t, m, "nvme", "e1000e")
	requireLayout(t, m)
	require.NotRegexp(t, `^6\.12\.`, m.sh("uname -r"))
	require.Contains(t, m.sh("ip -d link show type wireguard"), "wireguard")
}
