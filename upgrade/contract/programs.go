package contract

import (
	"bytes"
	"path"
	"strings"

	"golang.org/x/sys/unix"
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

// otherK3sDirs are where K3s's installer and published Containerfiles put K3s.
var otherK3sDirs = []string{"usr/local/bin", "usr/local/sbin", "usr/sbin", "usr/lib", "usr/libexec", "opt", "opt/bin", "opt/k3s"}

// checkK3s checks that the agent would run the image's K3s, which is optional and may be a script.
func (c *checker) checkK3s() {
	_, err := c.root.Lstat(k3sPath)
	isBinary := err == nil && !bytes.HasPrefix(c.root.read(k3sPath), []byte("#!"))
	switch {
	case err != nil:
	case c.root.checkExecutable(k3sPath) != nil:
		c.require(k3sPath, c.root.checkExecutable, "install K3s with `COPY --chmod=755 k3s /usr/bin/k3s`")
	case isBinary:
		c.require(k3sPath, c.checkBinary, "use the binary of a K3s release")
	}
	used, _ := c.root.Stat(k3sPath) // zero if there is none
	for _, dir := range otherK3sDirs {
		name := path.Join(dir, "k3s")
		other, err := c.root.Lstat(name)
		if err != nil || other.Mode&unix.S_IFMT != unix.S_IFREG {
			continue
		}
		isHidden := strings.HasPrefix(name, "usr/local/")
		// k3s.binary may name it if there is no other, and a script may run it.
		isOverridden := isBinary && other.Ino != used.Ino
		if isHidden || isOverridden {
			c.failf(name, "would never run, because the agent runs /usr/bin/k3s; run `mv /%s /usr/bin/k3s` in the build", name)
		}
	}
}
