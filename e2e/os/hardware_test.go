package os_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// The TestHardware tests boot the default image on devices other than virtio. A boot is slow, so each covers several
// devices. This file has the disk controllers, NICs and installation media, in 13 boots.

// requireDrivers waits for the health check, and requires that the machine boots from a disk below the driver disk, and
// has its address from DHCP through the driver nic.
func requireDrivers(t *testing.T, m *machine, disk, nic string) {
	t.Helper()
	m.waitGood()
	require.Empty(t, m.bootReport().Problems)
	require.Contains(t, m.sh("udevadm info --attribute-walk /dev/disk/by-label/COS_STATE | grep DRIVERS; "+
		"udevadm info --attribute-walk /dev/nvme0 2>/dev/null | grep DRIVERS || true"), `"`+disk+`"`)
	require.Equal(t, nic, m.sh("basename $(readlink /sys/class/net/"+m.waitDHCP()+"/device/driver)"))
}

func TestHardware_BootsFromController(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		controller            vm.Controller
		nic                   string
		diskDriver, nicDriver string
	}{
		{vm.LSI, vm.USBNIC, "sym53c8xx", "cdc_ether"},
		{vm.UAS, "e1000", "uas", "e1000"},
		{vm.SDCard, "e1000e", "sdhci-pci", "e1000e"},
	} {
		t.Run(string(c.controller), func(t *testing.T) {
			parallel(t)
			disk := hardwareDisk(t)
			runCommand(t, "qemu-img", "resize", "-q", disk, "16G") // an SD card's size is a power of two
			m := startMachine(t, vm.Options{Disk: disk, Controller: c.controller, NIC: c.nic})
			requireDrivers(t, m, c.diskDriver, c.nicDriver)
			require.False(t, m.status().Conditions.Has(condition.DriverMissing))
		})
	}
}

// A BMC has a USB NIC that leads only to itself, with the same MAC and IP address in every server.
func TestHardware_ServersWithBMCsFormSite(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	disk, network := hardwareSystem.disk(t, testName(t), siteConfig(t, 2, false)), newNetwork(t)
	start := func(controller vm.Controller, nic string) *machine {
		return startMachine(t, vm.Options{
			Name: testName(t) + "-" + string(controller), Disk: newOverlay(t, disk), Network: network,
			Controller: controller, NIC: nic,
			Args: []string{
				"-device", "ipmi-bmc-sim,id=bmc", "-device", "isa-ipmi-kcs,bmc=bmc",
				"-netdev", "user,id=bmc-net,restrict=on,net=169.254.3.0/24", "-device", "qemu-xhci,id=bmc-usb",
				"-device", "usb-net,netdev=bmc-net,bus=bmc-usb.0,mac=40:54:00:00:00:01",
			},
		})
	}
	site := []*machine{start(vm.PVSCSI, "vmxnet3"), start(vm.MPTSAS, "e1000")}
	requireOneSite(t, site)
	requireDrivers(t, site[0], "vmw_pvscsi", "vmxnet3")
	requireDrivers(t, site[1], "mptsas", "e1000")
	for _, m := range site {
		m.sh("test -c /dev/ipmi0")
		require.Contains(t, m.sh("ip -o -4 address"), "169.254.3.15/24")
	}
}

func TestHardware_InstallsOverPXE(t *testing.T) {
	parallel(t)
	server := newNetbootServer(t, hardwareSystem, siteConfig(t, 1, false))
	server.serve(1)
	opts := server.machineOptions("cn", largeEmptyDisk(t))
	opts.Controller, opts.NIC = vm.MegaRAID, "e1000e"
	m := startMachine(t, opts)
	m.waitConsole(installTimeout, "Muster is installed on")
	server.wait()
	requireDrivers(t, m, "megaraid_sas", "e1000e")
}

func TestHardware_EncryptsNVMeDisk(t *testing.T) {
	parallel(t)
	config, _ := encryptedConfig(t, 1)
	m := startMachine(t, vm.Options{
		Disk: newOverlay(t, hardwareSystem.disk(t, testName(t), config)), TPM: true,
		Firmware: vm.UEFI, Controller: vm.NVMe, NIC: "vmxnet3",
	})
	m.waitReady()
	m.PowerCut()
	m.powerOn()
	m.waitReady()
	require.Empty(t, m.bootReport().Problems)
	requireEncrypted(t, m)
	requireDrivers(t, m, "nvme", "vmxnet3")
}

// The installer is removed for the second boot.
func TestHardware_InstallsFromISO(t *testing.T) {
	t.Parallel()
	iso := hardwareSystem.installerISO(t, "", "module_blacklist=pcnet32")

	t.Run("USB drive when another OS comes first", func(t *testing.T) {
		parallel(t)
		other := vm.Drive{File: otherOSDisk(t, 100)}
		m := startMachine(t, vm.Options{
			Firmware: vm.UEFI, Disk: largeEmptyDisk(t), Controller: vm.NVMe, SectorSize: 4096, NIC: "e1000e",
			Drives: []vm.Drive{{File: newOverlay(t, iso), Controller: vm.USBStorage}, other},
		})
		m.SetDrives(other)
		out, code := m.pair(m.waitPairingCode())
		require.Equal(t, api.ExitOK, code, out)
		m.waitConsole(installTimeout, "Muster is installed on /dev/nvme0n1")
		requireBootsByEntry(t, m)
		requireDrivers(t, m, "nvme", "e1000e")
	})

	t.Run("virtual media with a preinstalled OS and missing drivers", func(t *testing.T) {
		parallel(t)
		const noDriver = "The network controller 1022:2000 at"
		preinstalled := otherOSDisk(t, largeDiskMiB)
		m := startMachine(t, vm.Options{
			Firmware: vm.UEFI, Disk: newOverlay(t, preinstalled), Controller: vm.AHCI, NIC: "e1000",
			Drives: []vm.Drive{{File: iso, Controller: vm.USBCD}, {File: largeEmptyDisk(t), Controller: vm.AM53C974}},
			Args:   []string{"-device", "pcnet,romfile="},
		})
		m.SetDrives()
		words := m.waitPairingCode()
		m.waitConsole(shellTimeout, noDriver)

		out, code := m.pair(words, "--yes")
		t.Log(out)
		require.Equal(t, api.ExitRefused, code)
		require.Contains(t, out, "its initrd lacks am53c974")
		ids := regexp.MustCompile(`, ID (\w+)\n  contains`).FindAllStringSubmatch(out, -1)
		require.Len(t, ids, 1)
		out, code = m.pair(words, "--erase", "000000000000")
		require.Equal(t, api.ExitRefused, code, out)
		runCommand(t, "qemu-img", "compare", "--force-share", preinstalled, m.disk)

		out, code = m.pair(words, "--erase", ids[0][1])
		require.Equal(t, api.ExitOK, code, out)
		m.waitConsole(installTimeout, "Muster is installed on")
		requireBootsByEntry(t, m)
		requireDrivers(t, m, "ahci", "e1000")
		m.waitConsole(shellTimeout, noDriver)
		require.Contains(t, m.sh(whyCommand), "1022:2000")
	})
}

// requireBootsByEntry requires that the second boot starts Muster through its UEFI boot entry.
func requireBootsByEntry(t *testing.T, m *machine) {
	t.Helper()
	require.NotContains(t, m.Console().String(), "cannot create the UEFI boot entry")
	m.waitBooted("active", bootTimeout)
	require.Equal(t, 2, m.Boots())
	m.sh(`efibootmgr; efibootmgr | grep "^Boot$(efibootmgr | sed -n 's/^BootCurrent: //p'). Muster"`)
}

// largeDiskMiB fits the default image.
const largeDiskMiB = 16 << 10

func largeEmptyDisk(t *testing.T) string {
	t.Helper()
	disk := filepath.Join(t.TempDir(), "empty.qcow2")
	require.NoError(t, vm.NewDisk(t.Context(), disk, largeDiskMiB))
	return disk
}

// otherOSDisk returns a disk that UEFI can boot. Its OS is a kernel, which hangs for lack of a root file system.
func otherOSDisk(t *testing.T, mib int) string {
	t.Helper()
	disk := filepath.Join(t.TempDir(), "other.raw")
	require.NoError(t, vm.NewDisk(t.Context(), disk, mib))
	runCommand(t, "sh", "-ec", `sgdisk -n 1:2048:+64M -t 1:ef00 -c 1:"EFI system partition" "$1"
		mformat -i "$1@@1M" -F -T 131072 ::
		mmd -i "$1@@1M" ::EFI ::EFI/BOOT
		mcopy -i "$1@@1M" "$2" ::EFI/BOOT/BOOTX64.EFI`, "sh", disk, hardwareSystem.image(t).root+"/boot/vmlinuz")
	return disk
}

// waitPairingCode returns the next pairing code on the console.
func (m *machine) waitPairingCode() string {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), bootTimeout)
	defer cancel()
	line, err := m.WaitFor(ctx, regexp.MustCompile(`muster deploy pair( [a-z]+){6}\n`))
	require.NoError(m.t, err)
	return strings.TrimSpace(strings.TrimPrefix(line, "muster deploy pair"))
}

// waitPairingAddress waits until the pairing screen has an address. It shows the code before DHCP has finished.
func (m *machine) waitPairingAddress() {
	m.t.Helper()
	m.eventually(bootTimeout, "an address", func() bool { return strings.Contains(m.Console().String(), "add: --at") })
}

// pair runs `muster deploy pair` on the machine's network with the configuration of a new site, and returns its output and
// exit code.
func (m *machine) pair(words string, flags ...string) (output string, code int) {
	m.t.Helper()
	muster, err := musterBinary()
	require.NoError(m.t, err)
	m.waitPairingAddress()
	file := filepath.Join(m.t.TempDir(), "site.yaml")
	require.NoError(m.t, os.WriteFile(file, []byte(siteConfig(m.t, 1, false)), 0o600))
	cmd := m.net.Command(m.t.Context(), muster, append([]string{"deploy", "pair", words, "--config", file}, flags...)...)
	out, _ := cmd.CombinedOutput() // the exit code is -1 if it did not run
	return string(out), cmd.ProcessState.ExitCode()
}
