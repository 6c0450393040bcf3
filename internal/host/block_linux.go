package host

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// BlockDevice returns the directory in sysfs for a device number of stat(2). It exists only for a block device.
func BlockDevice(number uint64) string {
	return fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(number), unix.Minor(number))
}

// BytesWritten returns the size of the writes that a block device has completed. device is its directory in sysfs.
func BytesWritten(device string) (uint64, error) {
	const sectorsField, sectorSize = 6, 512 // docs.kernel.org/block/stat.html
	text, err := os.ReadFile(device + "/stat")
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(text))
	if len(fields) <= sectorsField {
		return 0, fmt.Errorf("parse %s/stat: %d fields", device, len(fields))
	}
	sectors, err := strconv.ParseUint(fields[sectorsField], 10, 64)
	return sectors * sectorSize, err
}
