// Package contract checks a root file system against the image contract (docs/reference/os.md): what an OS image must contain
// for a machine to boot it, assess it and roll it back.
//
// [Check] reports each [Violation]. It only reads files, and runs none of the image's programs.
// [Notes] lists problems for which a node does not refuse an image. Nothing here repairs an image: deploy/os/adopt does
// that when the image is built. [MissingModules] and [Firewalls] also apply to a running host.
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

// Violation is a breach of the image contract (docs/reference/os.md).
type Violation struct {
	Path   string `json:"path"`
	Reason string `json:"reason"`
}

// String returns the violation sanitized for a terminal, because file names in an image are untrusted.
func (v Violation) String() string { return sanitize.Line(v.Path + ": " + v.Reason) }

var (
	requiredDirs = []string{"oem", "usr/local", "proc", "sys", "dev", "run", "tmp", "var", "etc", "root", "home"}
	// persistentDirs are mounted from the machine's disk. On ostree-based systems they are links.
	persistentDirs = []string{
		"home", "root", "opt", "oem", "usr/local", "var", "etc", "var/log", "var/lib/rancher", "var/lib/kubelet",
	}
	// requiredUnits run the health check. Without them, an image would be neither marked good nor rolled back.
	requiredUnits  = []string{"muster.service", "muster-health.timer"}
	forbiddenPaths = []struct{ path, reason string }{
		{".dockerenv", "makes systemd take the machine for a container; " + runAdopt},
		{"usr/lib/muster/image", "must not exist: Muster creates it when it writes a slot; delete it"},
		{"usr/local/bin/muster", "must not exist: the /usr/local mount hides it; move it to /usr/bin"},
		{"usr/local/sbin/muster", "must not exist: the /usr/local mount hides it; move it to /usr/bin"},
	}
)

const unitDir = "usr/lib/systemd/system"

// initPath is the suffix of the package path in muster-init's build information.
const initPath = "cmd/muster-init"

// Check returns the contract violations of the tree at root for a platform ("linux/amd64"), or nil. It does not modify
// the tree.
func Check(root, platform string) []Violation {
	r, err := openRootDir(root)
	if err != nil {
		return []Violation{{"/", err.Error()}}
	}
	defer r.Close()
	want, err := v1.ParsePlatform(platform)
	if err != nil {
		return []Violation{{"/", fmt.Sprintf("platform %q: %v", platform, err)}}
	}
	c := &checker{root: r, want: *want}
	c.checkKernel()
	c.checkModules(requiredModules)
	c.checkLinks()
	c.requireAny([]string{systemdPath, "sbin/init"}, "required as PID 1; install systemd", c.root.checkExecutable)
	if err := c.checkBinary("usr/bin/muster"); errors.Is(err, unix.ENOENT) {
		c.failf("usr/bin/muster", "is missing; run `/usr/lib/muster/adopt ROOTFS VERSION` from a Muster OS image to "+
			"install Muster and move the kernel into place")
	} else if err != nil {
		c.failf("usr/bin/muster", "%s", describeError(err))
	}
	c.checkK3s()
	c.checkSystemd()
	c.checkRelease()
	c.checkLoaders()
	if _, err := Cmdline(root); err != nil {
		c.failf(cmdlineFile, "%s", err)
	}
	for _, name := range requiredDirs {
		c.require(name, c.root.checkDir, "create the directory")
	}
	for _, name := range persistentDirs {
		c.checkPersistentDir(name)
	}
	c.checkFstab()
	c.checkIdentities()
	if st, err := r.Stat(""); err == nil && st.Mode&0o055 != 0o055 { // mktemp has created it
		c.failf("", "has mode %#o, which prevents services from starting; %s", st.Mode&0o7777, runAdopt)
	}
	if st, err := r.Stat("usr/bin"); err == nil && st.Uid != 0 {
		c.failf("usr/bin", "is owned by UID %d instead of root; pack the rootfs as root or under fakeroot", st.Uid)
	}
	c.requireAny([]string{"sbin/mkfs.ext4", "usr/sbin/mkfs.ext4"}, "required to create file systems; install e2fsprogs",
		c.root.checkExecutable)
	for _, not := range forbiddenPaths {
		if _, err := r.Lstat(not.path); err == nil {
			c.failf(not.path, "%s", not.reason)
		}
	}
	return c.violations
}

// checker collects the violations of a tree.
type checker struct {
	root       *rootDir
	want       v1.Platform
	violations []Violation
}

func (c *checker) failf(name, format string, args ...any) {
	c.violations = append(c.violations, Violation{"/" + name, fmt.Sprintf(format, args...)})
}

// require records a violation if visit fails for name.
func (c *checker) require(name string, visit func(name string) error, remedy string) {
	if err := visit(name); err != nil {
		c.failf(name, "%s; %s", describeError(err), remedy)
	}
}

func (c *checker) requireAny(names []string, what string, visit func(name string) error) {
	for _, name := range names {
		if visit(name) == nil {
			return
		}
	}
	c.failf(names[0], "%s (%s); also tried /%s", describeError(visit(names[0])), what, strings.Join(names[1:], ", /"))
}

func describeError(err error) string {
	switch {
	case errors.Is(err, unix.ENOENT):
		return "is missing"
	case errors.Is(err, unix.ENOTDIR):
		return "is missing: a path component is not a directory"
	}
	return err.Error()
}

func (c *checker) checkBinary(name string) error {
	if err := c.root.checkExecutable(name); err != nil {
		return err
	}
	f, err := c.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	start := make([]byte, 64)
	if _, err := io.ReadFull(f, start); err != nil {
		return errors.New("is not a binary")
	}
	return c.checkELF(start)
}

// checkELF checks that start is the header of an ELF binary for the wanted platform.
func (c *checker) checkELF(start []byte) error {
	platform := image.ELFPlatform(start)
	if platform == "" {
		return errors.New("is not an ELF binary")
	}
	return c.checkPlatform(platform)
}

// checkPlatform returns an error unless platform is the wanted one or unknown ("").
func (c *checker) checkPlatform(platform string) error {
	if platform != "" && platform != c.want.OS+"/"+c.want.Architecture {
		return fmt.Errorf("is built for %s, expected %s; replace it, or check with --platform %[1]s", platform, c.want.String())
	}
	return nil
}

// isUnitEnabled reports whether a *.wants directory enables the unit.
func isUnitEnabled(r *rootDir, unit string) bool {
	return slices.ContainsFunc([]string{unitDir, "etc/systemd/system"}, func(dir string) bool {
		return slices.ContainsFunc(r.list(dir), func(wants string) bool {
			return strings.HasSuffix(wants, ".wants") && r.checkFile(path.Join(dir, wants, unit)) == nil
		})
	})
}

// checkPersistentDir rejects a persistent directory that is a link: muster-init mounts over the path itself, not over a
// link's target.
func (c *checker) checkPersistentDir(name string) {
	if st, err := c.root.Lstat(name); err == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK {
		c.failf(name, "is a symlink to %s, so its contents would not survive a reboot; run `rm /%s && mkdir /%[2]s`",
			sanitize.Truncate(c.root.Readlink(name)), name)
	}
}

// checkLinks reports directories that have replaced the links of a merged /usr. The evidence is a file that must be
// reachable through the link: a system without a merged /usr has it in both places.
func (c *checker) checkLinks() {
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
			c.failf(link.name, "is a directory instead of a symlink to %s, so /%[2]s/%[3]s is missing; in the "+
				"rootfs, run `cp -a %[2]s/. %[1]s/ && rm -r %[2]s && ln -s %[1]s %[2]s`", below, link.name, link.proof)
		}
	}
}

func (c *checker) checkKernel() {
	if err := c.root.checkNonLink("boot/vmlinuz"); err != nil {
		c.failf("boot/vmlinuz", "%s; %s", describeError(err), runAdopt)
	}
	version := ""
	if f, err := c.root.Open("boot/vmlinuz"); err == nil { // a failure was reported above
		defer f.Close()
		err := c.checkPlatform(kernelPlatform(f))
		if err == nil {
			version, err = kernelVersion(f), checkKernelPayload(f)
		}
		if err != nil {
			c.failf("boot/vmlinuz", "%s", err)
		}
	}
	isDirectory := func(name string) bool { return c.root.checkDir(path.Join(modulesDir, name)) == nil }
	if name := path.Join(modulesDir, version); version != "" && c.root.checkDir(name) != nil {
		c.failf(name, "is missing, so /boot/vmlinuz has no modules; install one kernel, and %s", runAdopt)
	} else if version == "" && !slices.ContainsFunc(c.root.list(modulesDir), isDirectory) {
		c.failf(modulesDir, "contains no kernel module directory; install a kernel package")
	}
	if err := c.root.checkNonLink("boot/initrd"); err != nil {
		c.failf("boot/initrd", "%s; %s", describeError(err), runAdopt)
		return
	}
	if err := c.checkInitrd("boot/initrd"); err != nil {
		c.failf("boot/initrd", "%s; to rebuild it, %s", err, runAdopt)
	}
}

// checkInitrd checks that the initrd's /init is muster-init. Plain cpio archives with microcode may precede the
// compressed one.
func (c *checker) checkInitrd(name string) error {
	f, err := c.root.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	exe, err := findInit(f, maxInitrdSize)
	if err != nil {
		return err
	}
	if err := c.checkELF(exe); err != nil {
		return fmt.Errorf("contains an /init that %w", err)
	}
	if info, err := buildinfo.Read(bytes.NewReader(exe)); err != nil || !strings.HasSuffix(info.Path, initPath) {
		return errors.New("contains an /init that is not muster-init")
	}
	return nil
}

// checkRelease requires IMAGE_ID and IMAGE_VERSION in os-release(5).
func (c *checker) checkRelease() {
	name, values, err := c.root.OSRelease()
	switch {
	case err != nil:
		c.failf(name, "%s", describeError(err))
	case name == "":
		c.failf(rootfs.OSReleasePaths[0], "is missing (required for IMAGE_ID and IMAGE_VERSION); also tried /%s; install the base files",
			rootfs.OSReleasePaths[1])
	default:
		for _, key := range []string{"IMAGE_ID", "IMAGE_VERSION"} {
			if values[key] == "" {
				c.failf(name, "%s is not set; %s", key, runAdopt)
			}
		}
	}
}
