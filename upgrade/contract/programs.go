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
	for _, unit := range []string{"k3s.service", "k3s-agent.service"} {
		// The agent writes these units to /run, which a file in /etc overrides. An enabled one starts K3s before the
		// agent does, with another token.
		name := path.Join("etc/systemd/system", unit)
		if _, err := c.root.Lstat(name); err == nil || isUnitEnabled(c.root, unit) {
			c.failf(name, "conflicts with the K3s that the agent starts; move its flags to k3s.args and its variables to "+
				"k3s.env in the cloud-config, then disable the unit and delete it. The agent runs /usr/bin/k3s")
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
		c.require(k3sPath, c.checkBinary, "use the binary of a K3s release")
	}
}
