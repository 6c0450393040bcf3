package contract

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/image"
)

const (
	modulesDir = "usr/lib/modules"
	// maxModuleListSize limits modules.dep, which is typically 1 MB.
	maxModuleListSize = 64 << 20
)

// Components that load a module.
const (
	byInitrd = iota // muster-init has its own copy, and ignores modprobe.d
	byAgent
	byK3s // only if the image includes K3s
)

// moduleRequirement is met by any one of its kernel modules.
type moduleRequirement struct {
	loadedBy int
	anyOf    []string
	reason   string
}

// requiredModules are the kernel modules that a machine needs to boot and to perform its role.
var requiredModules = []moduleRequirement{
	{byInitrd, []string{"loop"}, "required to mount the OS image"},
	{byInitrd, []string{"ext4"}, "required to mount the disk"},
	{byInitrd, []string{"overlay"}, "required to mount /etc and /var"},
	{byAgent, []string{"wireguard", "tun"}, "required for the mesh"},
	{byK3s, []string{"br_netfilter"}, "required by K3s"},
	{byK3s, []string{"vxlan"}, "required for pod traffic between nodes"},
	{byK3s, []string{"veth"}, "required for pod networking"},
	{byK3s, []string{"nf_tables", "ip_tables"}, "required for Kubernetes Services"},
	{byK3s, []string{"xt_comment"}, reasonServices},
	{byK3s, []string{"xt_conntrack"}, reasonServices},
	{byK3s, []string{"xt_mark"}, reasonServices},
	{byK3s, []string{"xt_multiport"}, reasonServices},
	{byK3s, []string{"xt_statistic"}, reasonServices},
}

// policyModules are used by K3s's network policy controller (kube-router, pkg/controllers/netpol). K3s runs without
// them and only logs the failure (pkg/agent/netpol/netpol.go). A site may not use that controller, so a missing one is a
// warning.
var policyModules = []moduleRequirement{
	{byK3s, []string{"ip_set"}, reasonPolicies},
	{byK3s, []string{"ip_set_hash_ip"}, reasonPolicies},
	{byK3s, []string{"ip_set_hash_net"}, reasonPolicies},
	{byK3s, []string{"xt_set"}, reasonPolicies},
	{byK3s, []string{"xt_physdev"}, reasonPolicies},
	{byK3s, []string{"xt_addrtype"}, reasonPolicies},
	{byK3s, []string{"xt_NFLOG", "nft_log"}, reasonPolicies},
	{byK3s, []string{"xt_limit", "nft_limit"}, reasonPolicies},
	{byK3s, []string{"ipt_REJECT"}, reasonPolicies},
}

const (
	reasonServices = "required for Kubernetes Services"
	reasonPolicies = "required for network policies"
)

// blockedModulePattern matches modprobe.d(5) lines that prevent a module from loading.
var blockedModulePattern = regexp.MustCompile(`(?m)^[ \t]*install[ \t]+([\w-]+)[ \t]+(?:/usr)?/bin/(?:true|false)\b`)

// modulesDisabledPattern matches the sysctl.d(5) setting that disables module loading.
var modulesDisabledPattern = regexp.MustCompile(`(?m)^[ \t]*-?kernel[./]modules_disabled[ \t]*=[ \t]*1`)

// checkModules checks that the image's kernel has the needed modules and can load them.
func (c *checker) checkModules(needs []moduleRequirement) {
	version := c.modulesVersion()
	if version == "" {
		return // checkKernel reports it
	}
	dir := path.Join(modulesDir, version)
	builtIn, files, err := c.root.listModules(dir)
	if err != nil && !errors.Is(err, unix.ENOENT) {
		c.failf(path.Join(dir, "modules.dep"), "%s", err)
		return
	}
	for at, text := range c.root.dropIns("sysctl.d") {
		if modulesDisabledPattern.Match(text) {
			c.failf(at, "sets kernel.modules_disabled=1, which blocks the modules for the mesh and pod networking; "+
				"remove the setting")
		}
	}
	forbiddenBy := map[string]string{}
	for at, text := range c.root.dropIns("modprobe.d") {
		for _, line := range blockedModulePattern.FindAllSubmatch(text, -1) {
			forbiddenBy[boot.ModuleName(string(line[1]))] = at
		}
	}
	withK3s := c.root.checkExecutable(k3sPath) == nil
	for _, m := range needs {
		needed := withK3s || m.loadedBy != byK3s
		if !needed || slices.ContainsFunc(m.anyOf, func(name string) bool { return builtIn[name] }) {
			continue
		}
		if err != nil {
			c.failf(path.Join(dir, "modules.dep"), "is missing, so no module can be loaded; run `depmod -b ROOTFS %s`",
				version)
			return
		}
		available := slices.DeleteFunc(slices.Clone(m.anyOf), func(name string) bool { return files[name] == "" })
		if len(available) == 0 {
			c.failf(dir, "lacks module %s (%s); install the distribution's extra modules package and run "+
				"`depmod -b ROOTFS %s`",
				strings.Join(m.anyOf, " or "), m.reason, version)
			continue
		}
		before := len(c.violations)
		if slices.ContainsFunc(available, func(name string) bool {
			if at := forbiddenBy[name]; at != "" && m.loadedBy != byInitrd {
				c.failf(at, "blocks module %s (%s); remove that line", name, m.reason)
				return false
			}
			file := path.Join(dir, files[name])
			err := c.checkLoadable(file, version)
			if err != nil {
				c.failf(file, "%s (%s)", describeError(err), m.reason)
			}
			return err == nil
		}) {
			c.violations = c.violations[:before] // one usable alternative is enough
		}
	}
}

// policyModuleNotes returns a note for each of policyModules that the image's kernel cannot load.
func policyModuleNotes(r *rootDir) (notes []Note) {
	optional := checker{root: r}
	optional.checkModules(policyModules)
	if len(optional.violations) == 0 {
		return nil
	}
	required := checker{root: r}
	required.checkModules(requiredModules)
	for _, m := range optional.violations {
		if !slices.Contains(required.violations, m) { // Check reports a cause that affects all modules
			notes = append(notes, m)
		}
	}
	return notes
}

// modulesVersion returns the version of the kernel's modules directory, or "" if it is missing or ambiguous.
func (c *checker) modulesVersion() string {
	if f, err := c.root.Open("boot/vmlinuz"); err == nil {
		defer f.Close()
		if version := kernelVersion(f); version != "" {
			if c.root.checkDir(path.Join(modulesDir, version)) != nil {
				return ""
			}
			return version
		}
	}
	if all := c.root.list(modulesDir); len(all) == 1 {
		return all[0]
	}
	return ""
}

// listModules returns the names of the modules that a kernel has built in, and the files of the others by their names.
func (r *rootDir) listModules(dir string) (builtIn map[string]bool, files map[string]string, err error) {
	builtIn, files = map[string]bool{}, map[string]string{}
	text, _ := r.ReadFile(path.Join(dir, "modules.builtin"), maxModuleListSize) // a kernel may have none
	for _, file := range strings.Fields(string(text)) {
		builtIn[boot.ModuleName(file)] = true
	}
	text, err = r.ReadFile(path.Join(dir, "modules.dep"), maxModuleListSize)
	for file := range boot.Dependencies(text) {
		files[boot.ModuleName(file)] = file
	}
	return builtIn, files, err
}

// MissingModules returns the kernel modules that Kubernetes needs and that the system at root lacks. It returns
// [fs.ErrNotExist] if the kernel has no module list, as in a container.
func MissingModules(root, version string) ([]string, error) {
	return missingModules(root, version, requiredModules)
}

// MissingPolicyModules is like [MissingModules], for the modules that K3s needs to enforce network policies.
func MissingPolicyModules(root, version string) ([]string, error) {
	return missingModules(root, version, policyModules)
}

func missingModules(root, version string, needs []moduleRequirement) (missing []string, err error) {
	r, err := openRootDir(root)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	builtIn, files, err := r.listModules(path.Join("lib/modules", version)) // /lib is a link with a merged /usr
	if err != nil && len(builtIn) == 0 {
		return nil, err
	}
	for _, m := range needs {
		if m.loadedBy == byInitrd && m.anyOf[0] != "overlay" { // containers need overlay too
			continue
		}
		if !slices.ContainsFunc(m.anyOf, func(name string) bool {
			return builtIn[name] || files[name] != "" || r.checkDir(path.Join("sys/module", name)) == nil
		}) {
			missing = append(missing, m.anyOf[0])
		}
	}
	return missing, nil
}

// checkLoadable checks that a kernel of the given version can load the module.
func (c *checker) checkLoadable(file, version string) error {
	if !slices.Contains([]string{".ko", ".gz", ".xz", ".zst"}, path.Ext(file)) {
		return errors.New("uses a compression format that Linux does not support; use xz, zstd or gzip")
	}
	f, err := c.root.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	plain, err := image.Decompress(f)
	if err != nil {
		return errors.New("is damaged")
	}
	defer plain.Close()
	module, err := io.ReadAll(io.LimitReader(plain, 256<<20)) // the largest in-tree modules are 20 MB
	if err != nil {
		return errors.New("is damaged")
	}
	_, magic, found := bytes.Cut(module, []byte("vermagic="))
	built, _, _ := bytes.Cut(magic, []byte(" "))
	switch {
	case !found:
		return errors.New("is not a kernel module")
	case !bytes.Contains(module, []byte("__this_module")):
		return errors.New("is stripped of its symbols, so the kernel rejects it; use `strip` only with --strip-debug")
	case string(built) != version && !bytes.Contains(module, []byte("__versions")): // with modversions, the kernel compares symbols instead
		return fmt.Errorf("was built for kernel %s, but the image has %s",
			sanitize.Truncate(string(built)), version)
	}
	return nil
}
