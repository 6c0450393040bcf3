package rootfs

import (
	"io"

	"github.com/muster-edge/muster/upgrade/boot"
)

// OSReleasePaths are the locations of os-release(5), in order of precedence.
var OSReleasePaths = []string{"etc/os-release", "usr/lib/os-release"}

// OSRelease returns the name and the variables of the os-release(5) file. The name is empty if there is no such file.
func (d *Dir) OSRelease() (name string, values map[string]string, err error) {
	for _, name := range OSReleasePaths {
		if f, err := d.Open(name); err == nil {
			defer f.Close()
			data, err := io.ReadAll(io.LimitReader(f, 64<<10))
			return name, ParseOSRelease(data), err
		}
	}
	return "", nil, nil
}

// ParseOSRelease returns the variables of an os-release(5) file. It ignores malformed lines.
func ParseOSRelease(data []byte) map[string]string {
	values, _ := boot.ParseEnv(data)
	return values
}
