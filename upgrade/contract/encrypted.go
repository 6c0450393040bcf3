package contract

import (
	"bytes"
	"path"

	"github.com/muster-edge/muster/upgrade/boot"
)

// CheckEncrypted returns what keeps a tree from opening the disk of a machine that is encrypted. Check does not ask for it:
// other machines do without.
func CheckEncrypted(tree string) []Missing {
	r, err := openRootDir(tree)
	if err != nil {
		return []Missing{{"/", err.Error()}}
	}
	defer r.Close()
	c := &check{root: r}
	const why = "this machine's disk is encrypted"
	c.oneOf([]string{"usr/sbin/cryptsetup", "sbin/cryptsetup"}, why, r.executable)
	version := c.kernelModules()
	if version == "" {
		return c.missing // Check names it
	}
	dir := path.Join(modulesDir, version)
	builtIn, files, _ := r.modulesIn(dir) // as above
	for _, name := range []string{"dm-crypt", "xts", "cts"} {
		if module := boot.ModuleName(name); !builtIn[module] && files[module] == "" {
			c.miss(dir, "has no module %s (%s)", name, why)
		}
	}
	// Some kernels are built without it. An image need not have the configuration of its kernel.
	for _, name := range []string{path.Join(dir, "config"), "boot/config-" + version} {
		if options := r.read(name); options != nil && !bytes.Contains(options, []byte("\nCONFIG_FS_ENCRYPTION=y\n")) {
			c.miss(name, "has no CONFIG_FS_ENCRYPTION=y: this kernel cannot open encrypted folders (%s)", why)
			break
		}
	}
	return c.missing
}
