package contract

import (
	"bytes"
	"path"

	"github.com/muster-edge/muster/upgrade/boot"
)

// CheckEncrypted returns what keeps a tree from opening the disk of a machine that is encrypted. Check does not ask for it:
// other machines do without.
func CheckEncrypted(tree string) []Violation {
	r, err := openRootDir(tree)
	if err != nil {
		return []Violation{{"/", err.Error()}}
	}
	defer r.Close()
	c := &checker{root: r}
	const reason = "this machine's disk is encrypted"
	c.requireAny([]string{"usr/sbin/cryptsetup", "sbin/cryptsetup"}, reason, r.checkExecutable)
	version := c.modulesVersion()
	if version == "" {
		return c.violations // Check names it
	}
	dir := path.Join(modulesDir, version)
	builtIn, files, _ := r.listModules(dir) // as above
	for _, name := range []string{"dm-crypt", "xts", "cts"} {
		if module := boot.ModuleName(name); !builtIn[module] && files[module] == "" {
			c.failf(dir, "has no module %s (%s)", name, reason)
		}
	}
	// Some kernels are built without it. An image need not have the configuration of its kernel.
	for _, name := range []string{path.Join(dir, "config"), "boot/config-" + version} {
		if options := r.read(name); options != nil && !bytes.Contains(options, []byte("\nCONFIG_FS_ENCRYPTION=y\n")) {
			c.failf(name, "has no CONFIG_FS_ENCRYPTION=y: this kernel cannot open encrypted folders (%s)", reason)
			break
		}
	}
	return c.violations
}
