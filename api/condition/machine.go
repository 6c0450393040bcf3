package condition

// Conditions of the machine's hardware.
var (
	DiskTooSlow = define(Definition{
		Code: "DiskTooSlow", Type: TypeHardwareFault, Severity: Warning,
		Message: "The disk is too slow for a master: a small write takes {latency}, and etcd needs 10ms. " +
			"That causes leader elections and K3s restarts.",
		Remedy: Advise("Use an SSD, or move the master role to another machine."),
	})
	MemoryLow = define(Definition{
		Code: "MemoryLow", Type: TypeResourcePressure, Severity: Warning,
		Message: "Memory is low: {free_mib} of {total_mib} MiB are available. Processes may hang or be killed.",
		Remedy:  Advise("Run fewer pods on this node."),
	})
	MasterMemoryLow = define(Definition{
		Code: "MasterMemoryLow", Type: TypeResourcePressure, Severity: Warning,
		Message: "Memory is low for a master: {free_mib} of {total_mib} MiB are available. Processes may hang or be killed.",
		Remedy:  Advise("Move the master role to a machine with at least 2 GiB."),
	})
	Undervoltage = define(Definition{
		Code: "Undervoltage", Type: TypeHardwareFault, Severity: Warning,
		Message: "The power supply is too weak: the voltage dropped {count} times, most recently {ago} ago. " +
			"That can disconnect disks and hang the machine.",
		Remedy: Advise("Use the board manufacturer's power supply, and a powered hub for disks."),
	})
	DriverMissing = define(Definition{
		Code: "DriverMissing", Type: TypeHardwareFault, Severity: Warning,
		Message: "The {kind} controller {id} at {address} has no driver.",
		Remedy: Advise("Use an image with its driver or with a newer kernel (docs/guides/os-image.md). If the controller is " +
			"not needed, disable it in the firmware settings."),
	})
	UnitFailed = define(Definition{
		Code: "UnitFailed", Type: TypeServiceFailed, Severity: Warning,
		Message: "The systemd unit {unit} has failed.",
		Remedy: Advise("Run %s to see why. If it does not need to run again, clear this warning with %s.",
			showUnitLog, InShell.Run("systemctl reset-failed")),
	})
	TimeServerRejected = define(Definition{
		Code: "TimeServerRejected", Type: TypeClockSkew, Severity: Error,
		Message: "The time server {address} is ignored, because it would move the clock by {offset}.",
		Remedy: Advise("If %s is wrong on this node, set the clock with %s, as in 2030-05-01T14:30Z. If that server is from "+
			"DHCP, first name it in a `timesyncd` step. If the clock is right, check the server, and look for a host on the "+
			"LAN that poses as the router.", InShell.Run("date"), InShell.Run("date -s TIME")),
	})
	FilesystemFailed = define(Definition{
		Code: "FilesystemFailed", Type: TypeHardwareFault, Severity: Error,
		Message: "The file system of {path} had an error and cannot be written. The machine will reboot to check it.",
	})
	FilesystemFailedAgain = define(Definition{
		Code: "FilesystemFailedAgain", Type: TypeHardwareFault, Severity: Error,
		Message: "The file system of {path} had an error and cannot be written. A reboot {ago} ago did not fix it.",
		Remedy: Advise("Check %s. Replace the disk, or try %s again. Without its disk, the node cannot drain first.",
			InShell.Run("dmesg"), InShell.Run("systemctl reboot")),
	})
	DiskFailed = define(Definition{
		Code: "DiskFailed", Type: TypeHardwareFault, Severity: Error,
		Message: "Neither {path} nor /oem can be written after a disk error. The machine will reboot one day after " +
			"its last boot.",
		Remedy: Advise("Check %s. Run %s to reboot sooner. Without its disk, the node cannot drain first.",
			InShell.Run("dmesg"), InShell.Run("systemctl reboot")),
	})
)

var (
	chooseDataDisk = OnNode.Run("muster os data-disk DISK")
	useDataDisk    = OnNode.Run("muster os data-disk {disk}")
	useNoDataDisk  = OnNode.Run("muster os data-disk none")
)

// Conditions of the data disk. K3s does not start during those that are errors.
var (
	DataDiskMissing = define(Definition{
		Code: "DataDiskMissing", Type: TypeHardwareFault, Severity: Error, NodeLocal: true,
		Message: "The data disk of {path} is missing or cannot be identified. K3s does not start without it.",
		Remedy: Advise("Reconnect the disk. Otherwise name it or its replacement with %s, or do without its data with %s.",
			chooseDataDisk, useNoDataDisk),
	})
	DataDiskFailed = define(Definition{
		Code: "DataDiskFailed", Type: TypeHardwareFault, Severity: Error, NodeLocal: true,
		Message: "The data disk cannot be used, and K3s does not start without it: {error}.",
		Remedy:  Advise("Correct that (docs/guides/data-disk.md), or choose a disk with %s.", chooseDataDisk),
	})
	DataDiskAmbiguous = define(Definition{
		Code: "DataDiskAmbiguous", Type: TypeConfigInvalid, Severity: Error, NodeLocal: true,
		Message: "Several disks could be the data disk: {disks}.",
		Remedy:  Advise("Narrow data_disk.device, or choose one with %s. If one is a clone, disconnect it.", chooseDataDisk),
	})
	DataDiskNotEmpty = define(Definition{
		Code: "DataDiskNotEmpty", Type: TypeConfigInvalid, Severity: Error, NodeLocal: true,
		Message: "The disk that data_disk selects, {disk}, is not empty.",
		Remedy: Advise("Mount it with %s, or leave it alone with %s. To destroy its data, run %s.",
			useDataDisk, useNoDataDisk, OnNode.Run("muster os data-disk {disk} --wipe")),
	})
	DataDiskUnused = define(Definition{
		Code: "DataDiskUnused", Type: TypeConfigDrift, Severity: Warning,
		Message: "{path} is still on the system disk, because it was already in use when the node found {disk}.",
		Remedy:  Advise("Move its files with %s, or leave them with %s.", useDataDisk, useNoDataDisk),
	})
	DataDiskNotConfigured = define(Definition{
		Code: "DataDiskNotConfigured", Type: TypeConfigDrift, Severity: Warning,
		Message: "The data disk is still mounted on {path}, which data_disk.path no longer names.",
		Remedy:  Advise("Confirm the new path with %s, or stop using the disk with %s.", chooseDataDisk, useNoDataDisk),
	})
	DataDiskNotGrown = define(Definition{
		Code: "DataDiskNotGrown", Type: TypeConfigDrift, Severity: Warning,
		Message: "The data disk's file system cannot grow to the size of its disk: {error}.",
		Remedy:  Advise("%s has the kernel's reason.", InShell.Run("journalctl -k")),
	})
	DataDiskAwaitsReboot = define(Definition{
		Code: "DataDiskAwaitsReboot", Type: TypeConfigDrift, Severity: Warning,
		Message: "A change of the data disk takes effect at the next boot.",
		Remedy:  Advise("Run %s.", OnNode.Run("muster node reboot")),
	})
)

// Conditions of disk encryption.
var (
	DiskNotEncrypted = define(Definition{
		Code: "DiskNotEncrypted", Type: TypeConfigDrift, Severity: Warning,
		Message: "The configuration requests disk encryption, but the disk already had data, which remains in plaintext.",
		Remedy: Advise("Make sure that the node's data exists elsewhere. Then %s erases and encrypts the disk.",
			OnNode.Run("muster os reset")),
	})
	RecoveryKeyNotStored = define(Definition{
		Code: "RecoveryKeyNotStored", Type: TypeDiskUnlockAtRisk, Severity: Warning,
		Message: "The site does not have this disk's recovery key. " +
			"The file is too large, or differs from the one that the node registered.",
		Remedy: Advise("Keep a copy of {path} elsewhere."),
	})
)
