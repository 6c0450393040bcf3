// Package contract checks a root file system against the image contract (docs/OS.md): what an OS image must contain
// for a machine to boot it, assess it and roll it back.
//
// [Check] inspects the files and [Start] runs the essential programs in a sandbox; both report violations as [Missing].
// [Notes] lists problems that do not prevent a boot, such as a machine identity left by the build, and [Tidy] fixes
// those that have only one correct fix. [LackingModules] and [Firewalls] also apply to a running host.
package contract

import (
	"bytes"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// Missing is a thing of the image contract (docs/OS.md) that a tree lacks, or has and must not.
type Missing struct {
	Path   string `json:"path"`
	Reason string `json:"reason"`
}

// String is for a terminal: names in an image may be anything.
func (m Missing) String() string { return sanitize.Line(m.Path + ": " + m.Reason) }

var (
	contractDirs = []string{"oem", "usr/local", "proc", "sys", "dev", "run", "tmp", "var", "etc", "root", "home"}
	// persistentDirs are on the machine's disk. Systems that ostree made have links in their place.
	persistentDirs = []string{
		"home", "root", "opt", "oem", "usr/local", "var", "etc", "var/log", "var/lib/rancher", "var/lib/kubelet",
	}
	// contractUnits judge an image on trial: without them it would run, and never prove good nor be left.
	contractUnits = []string{"muster.service", "muster-health.timer"}
	contractNot   = []struct{ path, reason string }{
		{"usr/lib/muster/image", "must not exist: it is written when a slot is made"},
		{"usr/local/bin/muster", "must not exist: /usr/local is mounted over"},
		{"usr/local/sbin/muster", "must not exist: /usr/local is mounted over"},
	}
)

const unitDir = "usr/lib/systemd/system"

// initPath is what the build information of muster-init says.
const initPath = "cmd/muster-init"

// Check returns what the tree at root lacks to be an image for the platform ("linux/amd64"), or nil. It reads
// and changes nothing.
func Check(root, platform string) []Missing {
	r, err := openRootDir(root)
	if err != nil {
		return []Missing{{"/", err.Error()}}
	}
	defer r.Close()
	want, err := v1.ParsePlatform(platform)
	if err != nil {
		return []Missing{{"/", fmt.Sprintf("platform %q: %v", platform, err)}}
	}
	c := &check{root: r, want: *want}
	c.kernel()
	c.links()
	c.oneOf([]string{"usr/lib/systemd/systemd", "sbin/init"}, "a PID 1", c.root.executable)
	if err := c.binary("usr/bin/muster"); errors.Is(err, unix.ENOENT) {
		c.miss("usr/bin/muster", "is missing: `deploy/os/adopt TREE VERSION` of Muster's source puts in all that is Muster's, and the kernel to its place")
	} else if err != nil {
		c.miss("usr/bin/muster", "%s", plainly(err))
	}
	// An image needs no K3s, and a script may stand for it.
	if err := c.serves(image.ELFPlatform(r.head(k3sPath))); err != nil {
		c.miss(k3sPath, "%s", err)
	}
	c.release()
	if c.root.executable("usr/lib/systemd/systemd") == nil { // another PID 1 starts them in ways of its own
		for _, unit := range contractUnits {
			if !startsIn(r, unit, unitDir) {
				c.miss(path.Join(unitDir, unit), "is missing, or not enabled there: no *.wants folder beside it has it (/etc/systemd is the machine's, and outlives an image)")
			}
		}
	}
	c.loaders()
	for _, name := range contractDirs {
		c.demand(name, c.root.directory)
	}
	for _, name := range persistentDirs {
		c.stays(name)
	}
	c.demandedMounts()
	if st, err := r.Stat("usr/bin"); err == nil && st.Uid != 0 {
		c.miss("usr/bin", "belongs to user %d and not to root: pack the tree as root, or under fakeroot", st.Uid)
	}
	c.oneOf([]string{"sbin/mkfs.ext4", "usr/sbin/mkfs.ext4"}, "it makes file systems", c.root.executable)
	for _, not := range contractNot {
		if _, err := r.Lstat(not.path); err == nil {
			c.miss(not.path, "%s", not.reason)
		}
	}
	return c.missing
}

// check gathers what a tree is missing.
type check struct {
	root    *rootDir
	want    v1.Platform
	missing []Missing
}

func (c *check) miss(name, format string, args ...any) {
	c.missing = append(c.missing, Missing{"/" + name, fmt.Sprintf(format, args...)})
}

// demand notes what is wrong with name.
func (c *check) demand(name string, look func(name string) error) {
	if err := look(name); err != nil {
		c.miss(name, "%s", plainly(err))
	}
}

func (c *check) oneOf(names []string, what string, look func(name string) error) {
	for _, name := range names {
		if look(name) == nil {
			return
		}
	}
	c.miss(names[0], "%s (%s); or /%s", plainly(look(names[0])), what, strings.Join(names[1:], ", /"))
}

func plainly(err error) string {
	switch {
	case errors.Is(err, unix.ENOENT):
		return "is missing"
	case errors.Is(err, unix.ENOTDIR):
		return "is missing: the path leads through a file"
	}
	return err.Error()
}

func (c *check) binary(name string) error {
	if err := c.root.executable(name); err != nil {
		return err
	}
	f, err := c.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	start := make([]byte, 64)
	if _, err := io.ReadFull(f, start); err != nil {
		return errors.New("is not a program")
	}
	return c.runs(start)
}

// runs says whether a program that starts like this runs on the platform.
func (c *check) runs(start []byte) error {
	platform := image.ELFPlatform(start)
	if platform == "" {
		return errors.New("is not an ELF program")
	}
	return c.serves(platform)
}

// serves says whether a program for a platform is for the one that is wanted. "" is one that does not say it.
func (c *check) serves(platform string) error {
	if platform != "" && platform != c.want.OS+"/"+c.want.Architecture {
		return fmt.Errorf("is for %s, wanted is %s", platform, c.want.String())
	}
	return nil
}

// startsIn says whether a link in one of the folders makes systemd start the unit by itself.
func startsIn(r *rootDir, unit string, folders ...string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool {
		return slices.ContainsFunc(r.list(folder), func(wants string) bool {
			return strings.HasSuffix(wants, ".wants") && r.file(path.Join(folder, wants, unit)) == nil
		})
	})
}

// stays demands that a folder whose content outlives a restart is one: muster-init mounts the machine's disk over it,
// and not over what a link leads to.
func (c *check) stays(name string) {
	if st, err := c.root.Lstat(name); err == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK {
		c.miss(name, "is a link to %s: what is written there would be gone after a restart; `rm /%s && mkdir /%[2]s`",
			sanitize.Truncate(c.root.Readlink(name)), name)
	}
}

// links reports directories that have replaced the links of a merged /usr. The evidence is a file that must be
// reachable through the link: a system without a merged /usr has it in both places.
func (c *check) links() {
	for _, link := range []struct{ name, proof string }{
		{"bin", "sh"}, {"sbin", "modprobe"}, {"lib", "modules"}, {"lib64", "ld-linux-x86-64.so.2"},
	} {
		st, err := c.root.Lstat(link.name)
		if err != nil || st.Mode&unix.S_IFMT != unix.S_IFDIR {
			continue
		}
		in := func(dir string) bool {
			_, err := c.root.Stat(path.Join(dir, link.proof))
			return err == nil
		}
		if below := path.Join("usr", link.name); in(below) && !in(link.name) {
			c.miss(link.name, "is a folder and not a link to %s, so that /%[2]s/%[3]s is not found; in the tree: "+
				"`cp -a %[2]s/. %[1]s/ && rm -r %[2]s && ln -s %[1]s %[2]s`", below, link.name, link.proof)
		}
	}
}

func (c *check) kernel() {
	if err := c.root.real("boot/vmlinuz"); err != nil {
		c.miss("boot/vmlinuz", "%s%s", plainly(err), installedKernel(c.root))
	}
	version := ""
	if f, err := c.root.Open("boot/vmlinuz"); err == nil { // else it is said already
		defer f.Close()
		err := c.serves(kernelPlatform(f))
		if err == nil {
			version, err = kernelVersion(f), unpacks(f)
		}
		if err != nil {
			c.miss("boot/vmlinuz", "%s", err)
		}
	}
	const modules = "usr/lib/modules"
	isDirectory := func(name string) bool { return c.root.directory(path.Join(modules, name)) == nil }
	if name := path.Join(modules, version); version != "" && c.root.directory(name) != nil {
		c.miss(name, "%s%s", plainly(c.root.directory(name)), otherModules(c.root.list(modules)))
	} else if version == "" && !slices.ContainsFunc(c.root.list(modules), isDirectory) {
		c.miss(modules, "holds no directory with the modules of the kernel")
	}
	if err := c.root.real("boot/initrd"); err != nil {
		c.miss("boot/initrd", "%s", plainly(err))
		return
	}
	if err := c.initrd("boot/initrd"); err != nil {
		c.miss("boot/initrd", "%s", err)
	}
}

// initrd looks for muster-init in a chain of cpio archives: plain ones with microcode first, then a compressed one.
func (c *check) initrd(name string) error {
	f, err := c.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	program, err := findInit(f, initrdRoom)
	if err != nil {
		return err
	}
	if err := c.runs(program); err != nil {
		return fmt.Errorf("its /init %w", err)
	}
	if info, err := buildinfo.Read(bytes.NewReader(program)); err != nil || !strings.HasSuffix(info.Path, initPath) {
		return errors.New("its /init is not muster-init")
	}
	return nil
}

// release demands what os-release(5) calls the image.
func (c *check) release() {
	name, values, err := c.root.OSRelease()
	switch {
	case err != nil:
		c.miss(name, "%s", plainly(err))
	case name == "":
		c.miss(rootfs.OSReleasePaths[0], "is missing (IMAGE_ID and IMAGE_VERSION); or /%s", rootfs.OSReleasePaths[1])
	default:
		for _, key := range []string{"IMAGE_ID", "IMAGE_VERSION"} {
			if values[key] == "" {
				c.miss(name, "%s is not set", key)
			}
		}
	}
}
