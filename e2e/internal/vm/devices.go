package vm

import (
	"cmp"
	"fmt"
	"strings"
)

// Controller is the kind of controller that a drive is attached to. Each drive has its own.
type Controller string

// The supported controllers. Boot from the SCSI controllers and UAS with a BIOS, because OVMF may lack their drivers.
const (
	Virtio     Controller = "virtio"
	NVMe       Controller = "nvme"
	AHCI       Controller = "ich9-ahci"
	MegaRAID   Controller = "megasas-gen2"
	MPTSAS     Controller = "mptsas1068"
	LSI        Controller = "lsi53c895a"
	PVSCSI     Controller = "pvscsi"
	AM53C974   Controller = "am53c974"
	UAS        Controller = "usb-uas"
	USBStorage Controller = "usb-storage"
	// USBCD is a CD drive on USB, like the virtual media of a BMC.
	USBCD Controller = "usb-bot"
	// SDCard needs a drive whose size is a power of two.
	SDCard Controller = "sdhci-pci"
)

// controllerDevices lists the arguments of -device for each controller; the last is the drive. ID stands for the
// drive's ID.
var controllerDevices = map[Controller][]string{
	Virtio:   {"virtio-blk-pci"},
	NVMe:     {"nvme,serial=ID"},
	AHCI:     {"ich9-ahci,id=ID-hba", "ide-hd,bus=ID-hba.0"},
	MegaRAID: {"megasas-gen2,id=ID-hba", "scsi-hd,bus=ID-hba.0"},
	LSI:      {"lsi53c895a,id=ID-hba", "scsi-hd,bus=ID-hba.0"},
	PVSCSI:   {"pvscsi,id=ID-hba", "scsi-hd,bus=ID-hba.0"},
	AM53C974: {"am53c974,id=ID-hba", "scsi-hd,bus=ID-hba.0"},
	// Linux ignores a SAS disk without an address.
	MPTSAS: {"mptsas1068,id=ID-hba", "scsi-hd,bus=ID-hba.0,wwn=0x5000c50000000001"},
	// SeaBIOS does not support UAS on USB 3.
	UAS:        {"usb-ehci,id=ID-usb", "usb-uas,id=ID-hba,bus=ID-usb.0", "scsi-hd,bus=ID-hba.0,scsi-id=0,lun=0"},
	USBStorage: {"qemu-xhci,id=ID-usb", "usb-storage,bus=ID-usb.0,removable=on"},
	USBCD:      {"qemu-xhci,id=ID-usb", "usb-bot,id=ID-hba,bus=ID-usb.0", "scsi-cd,bus=ID-hba.0"},
	SDCard:     {"sdhci-pci", "sd-card"},
}

// Drive is a disk or a medium on a controller of its own.
type Drive struct {
	// File is raw or qcow2, according to its extension.
	File string
	// Controller is Virtio when empty.
	Controller Controller
	// SectorSize is in bytes. Default 512.
	SectorSize int
}

func (d Drive) validate() error {
	if controllerDevices[cmp.Or(d.Controller, Virtio)] == nil {
		return fmt.Errorf("unknown controller %q", d.Controller)
	}
	return nil
}

// args returns QEMU's arguments for the drive. id is unique in the machine.
func (d Drive) args(id string) []string {
	drive := "if=none,id=" + id + ",format=" + diskFormat(d.File) + ",file=" + d.File
	if d.Controller == USBCD {
		drive += ",media=cdrom,readonly=on"
	}
	args := []string{"-drive", drive}
	for _, device := range controllerDevices[cmp.Or(d.Controller, Virtio)] {
		args = append(args, "-device", strings.ReplaceAll(device, "ID", id))
	}
	args[len(args)-1] += ",drive=" + id
	if d.SectorSize != 0 {
		args[len(args)-1] += fmt.Sprintf(",logical_block_size=%d,physical_block_size=%[1]d", d.SectorSize)
	}
	return args
}

// USBNIC is the Options.NIC of a USB Ethernet adapter. QEMU replaces the first byte of its MAC address.
const USBNIC = "usb-net"

// nicArgs returns QEMU's arguments for the NIC on a tap device.
func nicArgs(o Options, tap string) []string {
	args := []string{"-netdev", "tap,id=net0,ifname=" + tap + ",script=no,downscript=no"}
	nic := cmp.Or(o.NIC, "virtio-net-pci") + ",netdev=net0,"
	switch {
	case o.NIC == USBNIC:
		args = append(args, "-device", "qemu-xhci,id=net0-usb")
		nic += "bus=net0-usb.0,"
	case !strings.Contains(o.BootOrder, "n"):
		nic += "romfile=," // no network boot ROM
	}
	return append(args, "-device", nic+"mac="+o.MAC)
}
