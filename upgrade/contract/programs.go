package contract

import (
	"bytes"
	"path"
)

const (
	k3sPath     = "usr/bin/k3s"
	systemdPath = "usr/lib/systemd/systemd"
)

// checkSystemd checks the units and programs that an image with systemd needs. Other init systems may not need them.
func (c *checker) checkSystemd() {
	if c.root.checkExecutable(systemdPath) != nil {
		return
	}
	for _, unit := range requiredUnits {
		if !isUnitEnabled(c.root, unit) {
			c.failf(path.Join(unitDir, unit), "is missing or not enabled; %s", runAdopt)
		}
	}
	for _, name := range []string{"bin/sh", "bin/mount", "bin/umount", "bin/systemctl", "sbin/modprobe"} {
		if err := c.root.checkExecutable(name); err != nil {
			c.failf(name, "%s; install its package", describeError(err))
		}
	}
}

// checkK3s checks the format of K3s, which is optional and may be a script.
func (c *checker) checkK3s() {
	if c.root.checkExecutable(k3sPath) == nil && !bytes.HasPrefix(c.root.read(k3sPath), []byte("#!")) {
		c.require(k3sPath, c.checkBinary)
	}
}
