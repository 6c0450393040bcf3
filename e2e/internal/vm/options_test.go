package vm

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestVMStart_RejectsInvalidOptions(t *testing.T) {
	for name, c := range map[string]struct {
		options Options
		want    string
	}{
		"nothing to boot": {Options{}, "neither a disk nor a kernel"},
		"firmware":        {Options{Disk: "d", Firmware: "coreboot"}, `firmware is "coreboot"`},
		"MAC":             {Options{Disk: "d", MAC: "52:54"}, "MAC"},
		"controller":      {Options{Disk: "d", Controller: "floppy"}, `unknown controller "floppy"`},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Start(t.Context(), c.options)
			require.ErrorContains(t, err, c.want)
		})
	}
}

func TestQEMUArgs_ReflectOptions(t *testing.T) {
	line := func(change func(*Options), a Accelerator, tap string) string {
		o, err := Options{Disk: "d.qcow2"}.withDefaults()
		require.NoError(t, err)
		change(&o)
		return strings.Join(qemuArgs(o, a, paths{
			hook: "H", monitor: "M", agent: "A", vars: "V", code: "C",
			files: map[string]string{"opt/b": "2", "opt/a": "1"},
		}, tap), " ")
	}
	plain := line(func(*Options) {}, TCG, "")
	require.Contains(t, plain, "-no-reboot -accel tcg,thread=multi,tb-size=2047 -cpu max -global x86_64-cpu.avx2=off "+
		"-global x86_64-cpu.erms=off -global x86_64-cpu.la57=off -machine pc -m 1024 -smp 2")
	require.Contains(t, plain, "-fw_cfg name=opt/muster/run,file=H -fw_cfg name=opt/a,file=1 -fw_cfg name=opt/b,file=2")
	require.Contains(t, plain, "-drive if=none,id=disk0,format=qcow2,file=d.qcow2 -device virtio-blk-pci,drive=disk0")
	require.NotContains(t, plain, "-netdev")
	require.Contains(t, line(func(o *Options) { o.CD = "c.iso" }, TCG, ""),
		"media=cdrom,readonly=on,format=raw,file=c.iso")
	uefi := line(func(o *Options) { o.Firmware, o.MAC, o.ExtraDisks = UEFI, "52:54:00:00:00:01", []string{"e.raw"} },
		KVM, "tap1")
	require.Contains(t, uefi, "-accel kvm -cpu host -machine q35 -drive if=pflash,format=raw,readonly=on,file=C -drive if=pflash,format=raw,file=V")
	require.Contains(t, uefi, "-drive if=none,id=disk1,format=raw,file=e.raw")
	require.Contains(t, uefi,
		"ifname=tap1,script=no,downscript=no -device virtio-net-pci,netdev=net0,romfile=,mac=52:54:00:00:00:01")
	require.Contains(t, line(func(o *Options) { o.BootOrder, o.MAC = "cn", "52:54:00:00:00:01" }, TCG, "tap1"),
		"-device virtio-net-pci,netdev=net0,mac=52:54:00:00:00:01 ")
	require.Contains(t, line(func(o *Options) { o.BootOrder = "cn" }, TCG, ""), "-boot order=cn,reboot-timeout=5000")
	require.Contains(t, line(func(o *Options) { o.NIC = USBNIC }, TCG, "tap1"),
		"-device qemu-xhci,id=net0-usb -device usb-net,netdev=net0,bus=net0-usb.0,mac=")
	require.Regexp(t, `file=first .* -device ide-hd,bus=disk0-hba.0,drive=disk0 .* -device nvme,serial=disk1,drive=disk1$`,
		line(func(o *Options) { o.Controller, o.Drives = NVMe, []Drive{{File: "first", Controller: AHCI}} }, TCG, ""))
	require.Regexp(t, ` -device i6300esb$`, line(func(o *Options) { o.Args = []string{"-device", "i6300esb"} }, TCG, ""))
	require.Contains(t, line(func(o *Options) { o.SectorSize = 4096 }, TCG, ""),
		"file=d.qcow2 -device virtio-blk-pci,drive=disk0,logical_block_size=4096,physical_block_size=4096")
	require.Contains(t, line(func(o *Options) { o.Snapshot = "ready" }, TCG, ""), "-loadvm ready")
	require.NotContains(t, plain, "-rtc")
	require.Regexp(t, `-rtc base=20\d\d-\d\d-\d\dT\d\d:\d\d:\d\d$`,
		line(func(o *Options) { o.ClockOffset = time.Hour }, TCG, ""))
}
