package lab

import (
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// imageDirs are the host directories that serve as the read-only image. On a merged-/usr system most are symlinks.
var imageDirs = []string{"usr", "bin", "sbin", "lib", "lib32", "lib64", "libx32"}

// hostEtc is what a node copies from the host's /etc, because the programs in imageDirs need it. The copy is in memory,
// and the rest can be large: /etc/skel has 800 MB on GitHub's runners (actions/runner-images#13048).
var hostEtc = []string{
	"alternatives", "ld.so.cache", "localtime", "mke2fs.conf", "mtab", "os-release", "profile",
	"default/useradd", "group", "gshadow", "login.defs", "nsswitch.conf", "passwd", "shadow",
	"ethertypes", "iproute2", "protocols", "services", "ssl/certs/ca-certificates.crt", "ssl/openssl.cnf",
}

// emptyDirs are created in every node at every boot.
var emptyDirs = []string{
	"proc", "sys", "dev", "run/lock", "oem", "home", "media", "mnt", "opt/cni", "srv",
	"etc/cni", "etc/default", "etc/muster", "etc/rancher", "etc/ssh", "etc/ssl/certs", "etc/systemd/system",
	"var/cache", "var/lib/rancher", "var/lib/kubelet", "var/lib/cni", "var/log", "var/spool",
}

// buildRoot builds the node's root file system and pivots into it. The root is a tmpfs, so anything outside the
// persistent directories is lost at power-off, as with a read-only image.
func buildRoot(task *nodeTask) error {
	root := filepath.Join(task.Dir, "root")
	// Keep the following mounts from propagating to the host.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	if err := mount("tmpfs", root, "tmpfs", 0, "mode=755"); err != nil {
		return err
	}
	for _, name := range imageDirs {
		if err := bindImageDir(name, root); err != nil {
			return err
		}
	}
	for _, name := range emptyDirs {
		if err := os.MkdirAll(filepath.Join(root, name), 0o755); err != nil {
			return err
		}
	}
	for _, name := range hostEtc {
		if err := copyTree(filepath.Join("/etc", name), filepath.Join(root, "etc", name)); err != nil {
			return fmt.Errorf("create /etc: %w", err)
		}
	}
	for name, mode := range map[string]os.FileMode{
		"root": 0o700, "tmp": 0o777 | os.ModeSticky, "var/tmp": 0o777 | os.ModeSticky,
	} {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(path, 0o755), os.Chmod(path, mode)); err != nil {
			return err
		}
	}
	if err := errors.Join(os.Symlink("/run", root+"/var/run"), os.Symlink("/run/lock", root+"/var/lock")); err != nil {
		return err
	}
	if err := writeIdentityFiles(task, filepath.Join(root, "etc")); err != nil {
		return err
	}
	if err := mountKernelFiles(root); err != nil {
		return err
	}
	for _, d := range persistentDirs {
		if err := bind(filepath.Join(task.Dir, d.name), root+d.target, false); err != nil {
			return err
		}
	}
	if err := setUpBinaries(task, root); err != nil {
		return err
	}
	for _, inside := range slices.Sorted(maps.Keys(task.Binds)) {
		if err := bindNew(task.Binds[inside], filepath.Join(root, inside)); err != nil {
			return err
		}
	}
	return pivotRoot(root)
}

// bindImageDir bind-mounts the host's /name read-only under root.
func bindImageDir(name, root string) error {
	source, target := "/"+name, filepath.Join(root, name)
	info, err := os.Lstat(source)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if info.Mode()&os.ModeSymlink != 0 {
		link, err := os.Readlink(source)
		if err != nil {
			return err
		}
		return os.Symlink(link, target)
	}
	if err := os.Mkdir(target, 0o755); err != nil {
		return err
	}
	return bind(source, target, true)
}

// writeIdentityFiles writes the node-specific files in /etc.
func writeIdentityFiles(task *nodeTask, etc string) error {
	files := map[string]string{
		"hostname": task.Hostname + "\n",
		"hosts":    "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n" + labHosts(task.Subnet),
		// No resolver: a lab has no Internet access, and queries must fail immediately.
		"resolv.conf": "",
		"machine-id":  strings.ReplaceAll(task.HardwareID, "-", "") + "\n",
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(etc, name), []byte(content), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func mountKernelFiles(root string) error {
	const plain = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	if err := mount("proc", root+"/proc", "proc", plain, ""); err != nil {
		return err
	}
	if err := mount("sysfs", root+"/sys", "sysfs", plain, ""); err != nil {
		return err
	}
	// A new sysfs shows this network namespace's devices but no control groups; a kubelet needs both.
	if err := mountCgroups(root); err != nil {
		return err
	}
	if err := bind("/dev", root+"/dev", false); err != nil {
		return err
	}
	if _, err := os.Stat(root + "/dev/shm"); err == nil {
		if err := mount("tmpfs", root+"/dev/shm", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=1777"); err != nil {
			return err
		}
	}
	if err := mount("tmpfs", root+"/run", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"); err != nil {
		return err
	}
	return os.Mkdir(root+"/run/lock", 0o755)
}

// systemctl is a script that replaces systemd in a node.
//
//go:embed systemctl
var systemctl string

// systemdRun just runs the command, because a lab node has no login sessions that could kill it on exit.
const systemdRun = `#!/bin/sh
while [ "${1#--}" != "$1" ]; do shift; done
exec "$@"
`

// journalctl is a wrapper that serves the K3s log.
const journalctl = `#!/bin/sh
case "$*" in *--unit=k3s*) exec tail -n 2000 /var/log/k3s.log ;; esac
exec /usr/bin/journalctl "$@"
`

// installBinaries installs muster and, if the lab has it, k3s. They are bind-mounted rather than copied, so nodes share
// the page cache and cannot modify them.
func installBinaries(task *nodeTask, root string) error {
	sbin := filepath.Join(root, "usr/local/sbin") // ahead of the host's binaries in PATH
	if err := os.MkdirAll(sbin, 0o755); err != nil {
		return err
	}
	for name, script := range map[string]string{"systemctl": systemctl, "systemd-run": systemdRun, "journalctl": journalctl} {
		if err := os.WriteFile(filepath.Join(sbin, name), []byte(script), 0o755); err != nil {
			return err
		}
	}
	// Remove the empty mount points that an earlier boot left for binaries and archives.
	targets, err := filepath.Glob(root + k3sImagesDir + archivePattern)
	if err != nil {
		return err // the pattern is constant
	}
	for _, target := range append(targets, root+agentPath, root+k3sPath) {
		if info, err := os.Lstat(target); err == nil && info.Size() == 0 {
			if err := os.Remove(target); err != nil {
				return err
			}
		}
	}
	if err := bindNew(task.Binary, root+agentPath); err != nil {
		return err
	}
	if task.K3s == "" {
		return nil
	}
	for _, f := range k3sFiles(task.K3s) {
		if err := bindNew(f.source, root+f.target); err != nil {
			return err
		}
	}
	return linkKubectl(root)
}

// bindNew bind-mounts source read-only on target, creating target if necessary.
func bindNew(source, target string) error {
	info, err := os.Stat(source)
	if err != nil {
		return err
	}
	if info.IsDir() {
		err = os.MkdirAll(target, 0o755)
	} else if err = os.MkdirAll(filepath.Dir(target), 0o755); err == nil {
		var f *os.File
		if f, err = os.OpenFile(target, os.O_CREATE|os.O_RDONLY, 0o755); err == nil {
			err = f.Close()
		}
	}
	if err != nil {
		return err
	}
	return bind(source, target, true)
}

func bind(source, target string, readOnly bool) error {
	if err := unix.Mount(source, target, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("bind %s: %w", source, err)
	}
	if !readOnly {
		return nil
	}
	if err := unix.Mount("", target, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
		return fmt.Errorf("bind %s read-only: %w", source, err)
	}
	return nil
}

func mount(source, target, kind string, flags uintptr, data string) error {
	if err := unix.Mount(source, target, kind, flags, data); err != nil {
		return fmt.Errorf("mount %s on %s: %w", kind, target, err)
	}
	return nil
}

// pivotRoot switches to root and detaches the old root, so that the node keeps no host mount busy. Stacking both on the
// same path avoids a directory for the old root (pivot_root(2), NOTES).
func pivotRoot(root string) error {
	if err := os.Chdir(root); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("change root: %w", err)
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount the old root: %w", err)
	}
	// Make mounts shared, as systemd does, because pod volumes may use mount propagation. Mounts still do not propagate
	// to the host.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""); err != nil {
		return fmt.Errorf("make the node's mounts shared: %w", err)
	}
	return os.Chdir("/")
}

// copyTree copies directories, regular files and symlinks, preserving modes and owners. It skips other file types,
// and does nothing if from does not exist.
func copyTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, os.ErrNotExist) {
			return nil // the tree may be in use
		}
		if err != nil {
			return err
		}
		relative, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		err = copyEntry(path, filepath.Join(to, relative), entry)
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		return err
	})
}

func copyEntry(from, to string, entry fs.DirEntry) error {
	info, err := entry.Info()
	if err != nil {
		return err
	}
	switch {
	case info.IsDir():
		if err := os.MkdirAll(to, 0o700); err != nil {
			return err
		}
	case info.Mode().IsRegular():
		if err := copyFile(from, to); err != nil {
			return err
		}
	case info.Mode()&os.ModeSymlink != 0:
		link, err := os.Readlink(from)
		if err != nil {
			return err
		}
		return os.Symlink(link, to)
	default:
		return nil
	}
	var stat unix.Stat_t
	if err := unix.Lstat(from, &stat); err != nil {
		return err
	}
	return errors.Join(os.Chown(to, int(stat.Uid), int(stat.Gid)), os.Chmod(to, info.Mode()))
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}
