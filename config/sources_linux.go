package config

import (
	"os"
	"path/filepath"
	"syscall"
)

// isMountPoint reports whether dir is a mount point. If /oem is not, the configuration partition is missing.
func isMountPoint(dir string) bool {
	here, err := os.Stat(dir)
	above, err2 := os.Stat(filepath.Dir(dir))
	if err != nil || err2 != nil {
		return false
	}
	a, ok := here.Sys().(*syscall.Stat_t)
	b, ok2 := above.Sys().(*syscall.Stat_t)
	return ok && ok2 && a.Dev != b.Dev
}
