package host

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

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
