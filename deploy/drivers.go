package deploy

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade/boot"
)

// checkInitrdFinds returns ErrNotADisk if a disk of the system below root needs a module that its initrd did not load.
// A live system loads further drivers from its image, and could install that image on a disk from which it cannot boot.
// The check passes on a system that muster-init did not boot.
func checkInitrdFinds(root, disk string) error {
	var report boot.Report
	err := durable.ReadJSON(filepath.Join(root, "run/muster/boot.json"), &report)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the modules of the initrd: %w", err)
	}
	missing := slices.DeleteFunc(driverModules(filepath.Join(root, "sys/block", filepath.Base(disk))),
		func(module string) bool { return slices.Contains(report.Modules, module) })
	if len(missing) > 0 {
		return fmt.Errorf("%w: the image could not boot from %s, because its initrd lacks %s; add that to the image's "+
			"/usr/lib/muster/initrd-modules (docs/guides/os-image.md)", ErrNotADisk, disk, strings.Join(missing, " and "))
	}
	return nil
}

// driverModules returns the loadable modules that drive a disk and the devices above it. sys is its sysfs directory.
func driverModules(sys string) (modules []string) {
	// With multipath support, an NVMe disk is a virtual device whose parent links to the controllers.
	controllers, _ := filepath.Glob(filepath.Join(sys, "device", "nvme*")) // the pattern is valid
	for _, link := range append(controllers, sys) {
		dir, _ := filepath.EvalSymlinks(link) // empty if the device is gone
		for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			// A built-in driver may have a module directory too, but no initstate.
			if state, err := filepath.EvalSymlinks(filepath.Join(dir, "driver/module/initstate")); err == nil {
				modules = append(modules, filepath.Base(filepath.Dir(state)))
			}
		}
	}
	slices.Sort(modules)
	return slices.Compact(modules)
}
