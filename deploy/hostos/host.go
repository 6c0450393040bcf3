// Package hostos runs Muster on a machine that keeps its own operating system, hostname and users. It checks whether
// such a machine can become a node, and how that affects software already running there. It starts the agent and tears
// the node down again. Teardown leaves no kernel state behind, and deploy/package removes the files.
package hostos

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/upgrade/contract"
)

// Host is a machine that is a node or may become one.
type Host struct {
	Root   string // prepended to its paths; empty outside of tests
	Kernel string // release, as printed by uname -r
	// Listener returns the name of the process that listens on a port, or "". The protocol is udp or tcp.
	Listener func(protocol string, port int) string
}

// Local returns the machine that this process runs on.
func Local() Host {
	var name unix.Utsname
	_ = unix.Uname(&name) // fails only for an invalid pointer
	return Host{Kernel: unix.ByteSliceToString(name.Release[:]), Listener: connlimit.PortOwner}
}

func (h Host) exists(path string) bool {
	_, err := os.Stat(h.Root + path)
	return err == nil
}

// Preflight returns one message for each problem that prevents this machine from being a node, including the fix.
func (h Host) Preflight() []string {
	var all []string
	addf := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if !h.exists("/run/systemd/system") {
		addf("systemd is not running, but is required to start the agent and K3s; use a machine or VM that " +
			"boots with systemd")
	}
	if h.isKernelTooOld() {
		addf("Linux %s is too old; K3s and Muster require 5.4 or later", h.Kernel)
	}
	if !h.hasMemoryCgroup() {
		addf("the memory cgroup, which Kubernetes requires, is disabled; %s", h.memoryCgroupRemedy())
	}
	all = append(all, h.missingModules()...)
	const binDir = "/var/lib/rancher"
	if at := h.noexecMount(binDir); at != "" {
		addf("%s is mounted noexec, but K3s runs its binaries from %s; remove noexec from /etc/fstab and run `mount "+
			"-o remount,exec %[1]s`, or mount a separate disk on %[2]s", at, binDir)
	}
	joined := h.IsJoined()
	if path := h.foreignK3s(joined); path != "" {
		addf("K3s is already installed (%s), and joining would take this machine out of its current cluster; "+
			"uninstall it first (`k3s-uninstall.sh`, or `k3s-agent-uninstall.sh` on a worker; both delete its data), "+
			"or use another machine", path)
		return all
	}
	if joined { // Muster itself holds the ports
		return all
	}
	for _, required := range []struct {
		port int
		by   string
	}{{4847, "the mesh"}, {10250, "Kubernetes"}} {
		if holder := cmp.Or(h.Listener("tcp", required.port), h.Listener("udp", required.port)); holder != "" {
			addf("port %d is in use by %s, but %s needs it; stop and disable that process, or use another machine",
				required.port, holder, required.by)
		}
	}
	return all
}

// foreignK3s returns the path of a file that indicates a K3s installation not managed by Muster, or "". On a former
// node, K3s may have been installed after it left its site.
func (h Host) foreignK3s(joined bool) string {
	// The K3s install script puts its units here. Muster's units are under /run.
	markers := []string{"/etc/systemd/system/k3s.service", "/etc/systemd/system/k3s-agent.service"}
	if !joined {
		markers = append(markers, upstream.DatabaseDir, upstream.KubeletCertificate)
	}
	for _, path := range markers {
		if h.exists(path) {
			return path
		}
	}
	return ""
}

// noexecMount returns the mount point that contains dir if it is mounted noexec, as on hardened systems, or "".
func (h Host) noexecMount(dir string) string {
	var st unix.Statfs_t
	for unix.Statfs(h.Root+dir, &st) != nil { // the directory does not exist yet
		if dir = filepath.Dir(dir); dir == "/" {
			return ""
		}
	}
	if st.Flags&unix.MS_NOEXEC == 0 { // same value as ST_NOEXEC
		return ""
	}
	for dir != "/" {
		var parent unix.Statfs_t
		if unix.Statfs(filepath.Dir(h.Root+dir), &parent) != nil || parent.Fsid != st.Fsid {
			break
		}
		dir = filepath.Dir(dir)
	}
	return dir
}

// isKernelTooOld reports whether the kernel is older than 5.4. Muster kills pod processes through pidfds, which were
// added in 5.3.
func (h Host) isKernelTooOld() bool {
	var major, minor int
	_, err := fmt.Sscanf(h.Kernel, "%d.%d", &major, &minor)
	older := major < 5 || (major == 5 && minor < 4)
	return err == nil && older
}

// hasMemoryCgroup reports whether the memory cgroup controller is enabled. Raspberry Pi OS disables it.
func (h Host) hasMemoryCgroup() bool {
	v2, err := os.ReadFile(h.Root + "/sys/fs/cgroup/cgroup.controllers")
	if err == nil && strings.Contains(string(v2), "memory") {
		return true
	}
	v1, v1Err := os.ReadFile(h.Root + "/proc/cgroups")
	for line := range strings.Lines(string(v1)) {
		if fields := strings.Fields(line); len(fields) == 4 && fields[0] == "memory" {
			return fields[3] == "1"
		}
	}
	return err != nil && v1Err != nil
}

// memoryCgroupRemedy returns the next step, given what the user has already done.
func (h Host) memoryCgroupRemedy() string {
	const enable, words = "cgroup_enable=memory", "`cgroup_enable=memory cgroup_memory=1`"
	read := func(path string) string {
		text, _ := os.ReadFile(h.Root + path) // a missing file has no words
		return string(text)
	}
	const oldFile = "/boot/cmdline.txt"
	file := "/boot/firmware/cmdline.txt"
	if !h.exists(file) && h.exists(oldFile) {
		file = oldFile
	}
	running := read("/proc/cmdline")
	isDisabled := strings.Contains(running, "cgroup_disable=memory")
	switch firstLine, rest, _ := strings.Cut(read(file), "\n"); {
	case strings.Contains(running, enable) && isDisabled:
		return "the kernel was started with `" + enable + "`, but obeys `cgroup_disable=memory`. Remove that from " +
			"the boot loader's settings or the device tree's bootargs, or update the kernel and the firmware, and reboot"
	case strings.Contains(running, enable):
		return "the kernel was started with `" + enable + "`, so it lacks CONFIG_MEMCG. Install another kernel"
	case strings.Contains(firstLine, enable):
		return file + " enables it, but the running kernel was started without that. Reboot"
	case strings.Contains(rest, enable):
		return "only the first line of " + file + " counts. Move " + words + " to its end, and reboot"
	case strings.Contains(read(oldFile), enable):
		return "this machine ignores " + oldFile + ". Move " + words + " to the first line of " + file + ", and reboot"
	}
	return "add " + words + " to the kernel command line (the first line of " + file + " on a Raspberry Pi) and reboot"
}

// missingModules returns a message if required modules are neither built in nor installed.
func (h Host) missingModules() []string {
	missing, err := contract.MissingModules(h.Root+"/", h.Kernel)
	if err != nil {
		if others, _ := filepath.Glob(h.Root + "/lib/modules/*/modules.dep"); len(others) > 0 {
			return []string{"the modules of the running kernel were removed by a kernel update; reboot the machine"}
		}
		return nil // unknown, as in a container
	}
	if missing == nil {
		return nil
	}
	return []string{fmt.Sprintf("Linux %s lacks %s, which pods require; install the kernel's extra modules package "+
		"(linux-modules-extra-raspi for Ubuntu on a Raspberry Pi) or another kernel", h.Kernel, strings.Join(missing, ", "))}
}

// Advisories returns notes for the user about how Muster interacts with software already on this machine.
func (h Host) Advisories(port int) []string {
	var all []string
	if h.exists("/run/docker.sock") {
		all = append(all, "Docker will keep running. Kubernetes manages its own containers and images separately.")
	}
	firewalls, _ := contract.Firewalls(h.Root + "/") // none if the directory is missing
	for _, f := range firewalls {
		all = append(all, fmt.Sprintf("The %s firewall is active. Allow traffic from the other nodes and "+
			"from pods:\n%s",
			f.Name, strings.ReplaceAll(f.Instructions, "PORT", strconv.Itoa(port))))
	}
	for _, web := range []int{80, 443} {
		if holder := h.Listener("tcp", web); holder != "" {
			all = append(all, fmt.Sprintf("%s is listening on port %d. Once K3s starts Traefik, external traffic to "+
				"that port goes to Traefik instead. To prevent this, set `k3s.args: "+
				"[--disable=traefik]` for the site.", holder, web))
		}
	}
	enforce, err := os.ReadFile(h.Root + "/sys/fs/selinux/enforce")
	if err == nil && string(enforce) == "1" && !h.exists("/usr/share/selinux/packages/k3s.pp") {
		all = append(all, "SELinux is enforcing, but has no policy for K3s. Install the k3s-selinux package "+
			"(https://docs.k3s.io/advanced) and reboot.")
	}
	if k3s.UsesCgroupV1(h.Root) {
		all = append(all, "This machine uses cgroup v1, which Kubernetes has deprecated. Muster configures the kubelet "+
			"to accept it, but a future Kubernetes release will drop support. To switch to cgroup v2, add "+
			"`systemd.unified_cgroup_hierarchy=1` to the kernel command line and reboot.")
	}
	// Without a module list, as in a container, nothing is known to be missing.
	if missing, _ := contract.MissingPolicyModules(h.Root+"/", h.Kernel); len(missing) > 0 {
		all = append(all, fmt.Sprintf("K3s will not enforce network policies on this machine: Linux %s lacks %s. "+
			"Install the kernel's extra modules package.", h.Kernel, strings.Join(missing, ", ")))
	}
	return all
}

// FreePort returns the first UDP port, starting at port, that is not in use, for example by another VPN.
func FreePort(port int) int {
	for at := port; at < port+100; at++ {
		socket, err := net.ListenUDP("udp", &net.UDPAddr{Port: at})
		if err == nil {
			_ = socket.Close() // only a probe
		}
		if !errors.Is(err, unix.EADDRINUSE) {
			return at
		}
	}
	return port
}

// ConfigDir is where the agent reads what [Host.Configure] wrote.
const ConfigDir = "/etc/muster"

const (
	// SiteFile is the cloud-config supplied by the user or by a member of the site.
	SiteFile = ConfigDir + "/site.yaml"
	// machineFile holds the settings detected for this machine. It is read first, so that the user's settings override
	// it.
	machineFile = ConfigDir + "/machine.yaml"
	// localOverridesFile keeps the machine-specific part of SiteFile, such as the token, when the site distributes a
	// new configuration.
	localOverridesFile = ConfigDir + "/" + trial.MachineFile
)

// SiteFiles returns the files that hold the original contents of SiteFile, without the site's later configuration
// changes.
func SiteFiles() []string {
	if _, err := os.Stat(localOverridesFile); err != nil {
		return []string{SiteFile}
	}
	return []string{localOverridesFile, SiteFile}
}

// IsJoined reports whether [Host.Configure] has made this machine a node.
func (h Host) IsJoined() bool {
	_, err := os.Stat(h.Root + machineFile)
	return !errors.Is(err, fs.ErrNotExist)
}
