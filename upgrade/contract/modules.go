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
	// maxList bounds modules.dep; that of a distribution has 1 MB.
	maxList = 64 << 20
)

// Who loads a module.
const (
	initrd = iota // muster-init has its own copy, and reads no modprobe.d
	agent
	k3s // only where the image has one
)

// moduleNeed is met by any one of its kernel modules.
type moduleNeed struct {
	by  int
	any []string
	why string
}

// modulesNeeded are kernel modules without which a machine does not come up, or not into its role.
var modulesNeeded = []moduleNeed{
	{initrd, []string{"loop"}, "the system is mounted with it"},
	{initrd, []string{"ext4"}, "the disk has that file system"},
	{initrd, []string{"overlay"}, "/etc and /var are mounted with it"},
	{agent, []string{"wireguard", "tun"}, "the mesh runs on one of them"},
	{k3s, []string{"br_netfilter"}, "K3s does not start without it"},
	{k3s, []string{"vxlan"}, "pods reach those on other machines by it"},
	{k3s, []string{"veth"}, "pods have their network by it"},
	{k3s, []string{"nf_tables", "ip_tables"}, "Services are rules of one of them"},
	{k3s, []string{"xt_comment"}, inRules},
	{k3s, []string{"xt_conntrack"}, inRules},
	{k3s, []string{"xt_mark"}, inRules},
	{k3s, []string{"xt_multiport"}, inRules},
	{k3s, []string{"xt_statistic"}, inRules},
}

// policyModules are used by K3s's network policy controller (kube-router, pkg/controllers/netpol). K3s runs without
// them and only logs the failure (pkg/agent/netpol/netpol.go). A site may not use that controller, so a missing one is a
// warning.
var policyModules = []moduleNeed{
	{k3s, []string{"ip_set"}, inPolicies},
	{k3s, []string{"ip_set_hash_ip"}, inPolicies},
	{k3s, []string{"ip_set_hash_net"}, inPolicies},
	{k3s, []string{"xt_set"}, inPolicies},
	{k3s, []string{"xt_physdev"}, inPolicies},
	{k3s, []string{"xt_addrtype"}, inPolicies},
	{k3s, []string{"xt_NFLOG", "nft_log"}, inPolicies},
	{k3s, []string{"xt_limit", "nft_limit"}, inPolicies},
	{k3s, []string{"ipt_REJECT"}, inPolicies},
}

const (
	inRules    = "the rules for Services have it"
	inPolicies = "K3s needs it to enforce network policies"
)

// forbidden matches lines of modprobe.d(5) by which a module is never loaded.
var forbidden = regexp.MustCompile(`(?m)^[ \t]*install[ \t]+([\w-]+)[ \t]+(?:/usr)?/bin/(?:true|false)\b`)

// noneAfterwards matches the setting of sysctl.d(5) by which the kernel takes no module any more.
var noneAfterwards = regexp.MustCompile(`(?m)^[ \t]*-?kernel[./]modules_disabled[ \t]*=[ \t]*1`)

// modules looks for what the kernel of the image loads on a machine, and whether it can.
func (c *check) modules(needs []moduleNeed) {
	version := c.kernelModules()
	if version == "" {
		return // the contract names it
	}
	dir := path.Join(modulesDir, version)
	builtIn, files, err := c.root.modulesIn(dir)
	if err != nil && !errors.Is(err, unix.ENOENT) {
		c.miss(path.Join(dir, "modules.dep"), "%s", err)
		return
	}
	for at, text := range c.root.configuration("sysctl.d") {
		if noneAfterwards.Match(text) {
			c.miss(at, "has kernel.modules_disabled=1: leave it out, or the kernel takes no module for the mesh and for pods")
		}
	}
	forbiddenBy := map[string]string{}
	for at, text := range c.root.configuration("modprobe.d") {
		for _, line := range forbidden.FindAllSubmatch(text, -1) {
			forbiddenBy[boot.ModuleName(string(line[1]))] = at
		}
	}
	withK3s := c.root.executable(k3sPath) == nil
	for _, m := range needs {
		if m.by == k3s && !withK3s || slices.ContainsFunc(m.any, func(name string) bool { return builtIn[name] }) {
			continue
		}
		if err != nil {
			c.miss(path.Join(dir, "modules.dep"), "is missing, and without it no module is found: `depmod -b TREE %s`", version)
			return
		}
		there := slices.DeleteFunc(slices.Clone(m.any), func(name string) bool { return files[name] == "" })
		if len(there) == 0 {
			c.miss(dir, "has no module %s (%s): install the distribution's package with the other modules, and `depmod -b TREE %s`",
				strings.Join(m.any, " or "), m.why, version)
			continue
		}
		before := len(c.missing)
		if slices.ContainsFunc(there, func(name string) bool {
			if at := forbiddenBy[name]; at != "" && m.by != initrd {
				c.miss(at, "keeps the module %s from being loaded (%s): leave that line out", name, m.why)
				return false
			}
			file := path.Join(dir, files[name])
			err := c.loads(file, version)
			if err != nil {
				c.miss(file, "%s (%s)", plainly(err), m.why)
			}
			return err == nil
		}) {
			c.missing = c.missing[:before] // nobody misses the others
		}
	}
}

// policyModuleNotes returns a note for each of policyModules that the image's kernel cannot load.
func (c *check) policyModuleNotes() (notes []Note) {
	optional := check{root: c.root, want: c.want}
	optional.modules(policyModules)
	for _, m := range optional.missing {
		if !slices.Contains(c.missing, m) { // a cause that affects all modules is reported once
			notes = append(notes, Note{Path: m.Path, Text: m.Reason})
		}
	}
	return notes
}

// kernelModules returns the version of the kernel whose modules are there, "" if nobody can say which.
func (c *check) kernelModules() string {
	if f, err := c.root.Open("boot/vmlinuz"); err == nil {
		defer f.Close()
		if version := kernelVersion(f); version != "" {
			if c.root.directory(path.Join(modulesDir, version)) != nil {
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

// modulesIn returns the names of the modules that a kernel has built in, and the files of the others by their names.
func (r *rootDir) modulesIn(dir string) (builtIn map[string]bool, files map[string]string, err error) {
	builtIn, files = map[string]bool{}, map[string]string{}
	text, _ := r.ReadFile(path.Join(dir, "modules.builtin"), maxList) // a kernel may have none
	for _, file := range strings.Fields(string(text)) {
		builtIn[boot.ModuleName(file)] = true
	}
	text, err = r.ReadFile(path.Join(dir, "modules.dep"), maxList)
	for file := range boot.Dependencies(text) {
		files[boot.ModuleName(file)] = file
	}
	return builtIn, files, err
}

// LackingModules returns the kernel modules that a node with Kubernetes needs, and that the kernel of the system at root
// has in no form. The error is [fs.ErrNotExist] where that kernel has no list of its modules, as in a container.
func LackingModules(root, version string) ([]string, error) {
	return lackingModules(root, version, modulesNeeded)
}

// LackingPolicyModules is like [LackingModules], for the modules that K3s needs to enforce network policies.
func LackingPolicyModules(root, version string) ([]string, error) {
	return lackingModules(root, version, policyModules)
}

func lackingModules(root, version string, needs []moduleNeed) (lacking []string, err error) {
	r, err := openRootDir(root)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	builtIn, files, err := r.modulesIn(path.Join("lib/modules", version)) // a link where /usr has all
	if err != nil && len(builtIn) == 0 {
		return nil, err
	}
	for _, m := range needs {
		if m.by == initrd && m.any[0] != "overlay" { // which containers are made with
			continue
		}
		if !slices.ContainsFunc(m.any, func(name string) bool {
			return builtIn[name] || files[name] != "" || r.directory(path.Join("sys/module", name)) == nil
		}) {
			lacking = append(lacking, m.any[0])
		}
	}
	return lacking, nil
}

// loads says whether a kernel of that version takes the module.
func (c *check) loads(file, version string) error {
	if !slices.Contains([]string{".ko", ".gz", ".xz", ".zst"}, path.Ext(file)) {
		return errors.New("is compressed in a way that Linux does not know: use xz, zstd or gzip")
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
	module, err := io.ReadAll(io.LimitReader(plain, 256<<20)) // the largest of Linux's own have 20 MB
	if err != nil {
		return errors.New("is damaged")
	}
	_, magic, found := bytes.Cut(module, []byte("vermagic="))
	built, _, _ := bytes.Cut(magic, []byte(" "))
	switch {
	case !found:
		return errors.New("is no kernel module")
	case !bytes.Contains(module, []byte("__this_module")): // its symbol
		return errors.New("has lost its symbols, and the kernel refuses it: `strip` only with --strip-debug")
	case string(built) != version && !bytes.Contains(module, []byte("__versions")): // with those the kernel compares symbols
		return fmt.Errorf("was built for the kernel %s, and the image has %s",
			sanitize.Truncate(string(built)), version)
	}
	return nil
}
