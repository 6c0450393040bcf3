// Package hostos is Muster on a machine that keeps its own operating system, name and users. It says what keeps such a
// machine from being a node, and what becomes of the programs that run there already. It starts the agent, and it takes
// a node out of the machine again: nothing stays in the kernel, and [deploy/package] removes the files.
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

	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/upstream"
	"github.com/muster-edge/muster/upgrade/contract"
)

// Host is a machine that may become a node, or is one.
type Host struct {
	Root   string // prepended to its paths; empty outside of tests
	Kernel string // its release, as of uname -r
	// Listener names the program that listens on a port, "" if none does; the protocol is udp or tcp.
	Listener func(protocol string, port int) string
}

// This is the machine that the program runs on.
func This() Host {
	var name unix.Utsname
	_ = unix.Uname(&name) // it fails for a bad pointer alone
	return Host{Kernel: unix.ByteSliceToString(name.Release[:]), Listener: connlimit.PortHolder}
}

func (h Host) has(path string) bool {
	_, err := os.Stat(h.Root + path)
	return err == nil
}

// Obstacles says what keeps this machine from being a node, and what helps, in a sentence each.
func (h Host) Obstacles() []string {
	var all []string
	say := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if !h.has("/run/systemd/system") {
		say("systemd does not run here, and it has to start the agent and K3s: use a machine, or a virtual one, whose system starts by systemd")
	}
	if h.isOld() {
		say("Linux %s is too old: K3s and Muster need 5.4 or newer", h.Kernel)
	}
	if !h.limitsMemory() {
		say("the kernel does not limit memory, which Kubernetes needs: add `cgroup_enable=memory cgroup_memory=1` to its command line (on a Raspberry Pi to the line in /boot/firmware/cmdline.txt) and restart the machine")
	}
	all = append(all, h.missingModules()...)
	const programs = "/var/lib/rancher"
	if at := h.keepsFromStarting(programs); at != "" {
		say("%s is mounted with noexec, and K3s has its programs in %s: take noexec out of /etc/fstab and `mount -o remount,exec %[1]s`, or mount a disk of its own on %[2]s", at, programs)
	}
	joined := h.Joined()
	if path := h.ownK3s(joined); path != "" {
		say("this machine has a K3s of its own (%s), whose cluster would lose it: take that away first (`k3s-uninstall.sh`, on a worker `k3s-agent-uninstall.sh`; both delete its data), or use another machine", path)
		return all
	}
	if joined { // what runs is ours
		return all
	}
	for _, taken := range []struct {
		port int
		by   string
	}{{4847, "the mesh"}, {10250, "Kubernetes"}} {
		if holder := cmp.Or(h.Listener("tcp", taken.port), h.Listener("udp", taken.port)); holder != "" {
			say("port %d belongs to %s, and %s needs it: take that program away first, or use another machine",
				taken.port, holder, taken.by)
		}
	}
	return all
}

// ownK3s returns a file by which one sees that somebody else has installed a K3s here, "" if nobody did. On a machine that
// was a node, that may have happened since it left its site.
func (h Host) ownK3s(joined bool) string {
	// K3s's installer puts its units there. Those of a node lie below /run.
	marks := []string{"/etc/systemd/system/k3s.service", "/etc/systemd/system/k3s-agent.service"}
	if !joined {
		marks = append(marks, upstream.DatabaseDir, upstream.KubeletCertificate)
	}
	for _, path := range marks {
		if h.has(path) {
			return path
		}
	}
	return ""
}

// keepsFromStarting returns the mount that keeps programs in a folder from being started, "" if nothing does. Hardened
// systems have such mounts.
func (h Host) keepsFromStarting(dir string) string {
	var is unix.Statfs_t
	for unix.Statfs(h.Root+dir, &is) != nil { // the folder is still to be made
		if dir = filepath.Dir(dir); dir == "/" {
			return ""
		}
	}
	if is.Flags&unix.MS_NOEXEC == 0 { // which has the same value there
		return ""
	}
	for dir != "/" {
		var parent unix.Statfs_t
		if unix.Statfs(filepath.Dir(h.Root+dir), &parent) != nil || parent.Fsid != is.Fsid {
			break
		}
		dir = filepath.Dir(dir)
	}
	return dir
}

// isOld tells whether the kernel is older than 5.4: Muster ends processes of pods by a pidfd, which came with 5.3.
func (h Host) isOld() bool {
	var major, minor int
	_, err := fmt.Sscanf(h.Kernel, "%d.%d", &major, &minor)
	return err == nil && (major < 5 || major == 5 && minor < 4)
}

// limitsMemory tells whether control groups have the memory controller. Raspberry Pi OS switches it off.
func (h Host) limitsMemory() bool {
	second, err := os.ReadFile(h.Root + "/sys/fs/cgroup/cgroup.controllers")
	if err == nil && strings.Contains(string(second), "memory") {
		return true
	}
	first, unknown := os.ReadFile(h.Root + "/proc/cgroups")
	for line := range strings.Lines(string(first)) {
		if words := strings.Fields(line); len(words) == 4 && words[0] == "memory" {
			return words[3] == "1"
		}
	}
	return err != nil && unknown != nil
}

// missingModules says which modules the kernel has neither built in nor as a file.
func (h Host) missingModules() []string {
	lacking, err := contract.MissingModules(h.Root+"/", h.Kernel)
	if err != nil {
		if others, _ := filepath.Glob(h.Root + "/lib/modules/*/modules.dep"); len(others) > 0 {
			return []string{"the kernel was replaced by an update, and the modules of the one that runs are gone: restart the machine"}
		}
		return nil // as in a container: nobody can say
	}
	if lacking == nil {
		return nil
	}
	return []string{fmt.Sprintf("Linux %s lacks %s, without which no pod starts: install the package with its other modules (Ubuntu on a Raspberry Pi: linux-modules-extra-raspi), or another kernel",
		h.Kernel, strings.Join(lacking, ", "))}
}

// Neighbours says how Muster gets along with programs that run here already, where a person has to know.
func (h Host) Neighbours(port int) []string {
	var all []string
	if h.has("/run/docker.sock") {
		all = append(all, "Docker runs on. Kubernetes has containers and images of its own beside it.")
	}
	firewalls, _ := contract.Firewalls(h.Root + "/") // none where there is no such folder
	for _, f := range firewalls {
		all = append(all, fmt.Sprintf("The firewall %s is on. Let the other machines and the pods through:\n%s",
			f.Name, strings.ReplaceAll(f.Instructions, "PORT", strconv.Itoa(port))))
	}
	for _, web := range []int{80, 443} {
		if holder := h.Listener("tcp", web); holder != "" {
			all = append(all, fmt.Sprintf("%s has port %d. Once K3s's Traefik runs, what comes to that port from other machines "+
				"goes there: a site that has `k3s.args: [--disable=traefik]` leaves it alone.", holder, web))
		}
	}
	enforces, err := os.ReadFile(h.Root + "/sys/fs/selinux/enforce")
	if err == nil && string(enforces) == "1" && !h.has("/usr/share/selinux/packages/k3s.pp") {
		all = append(all, "SELinux enforces its rules, and knows none for K3s: install the package k3s-selinux "+
			"(https://docs.k3s.io/advanced), and restart the machine.")
	}
	if k3s.UsesCgroupV1(h.Root) {
		all = append(all, "This machine uses cgroup v1, which Kubernetes has deprecated. Muster configures the kubelet to "+
			"accept it, but a future release will not. To switch to cgroup v2, add `systemd.unified_cgroup_hierarchy=1` to "+
			"the kernel command line and reboot.")
	}
	// Without a module list, as in a container, nothing is known to be missing.
	if lacking, _ := contract.MissingPolicyModules(h.Root+"/", h.Kernel); len(lacking) > 0 {
		all = append(all, fmt.Sprintf("K3s will not enforce network policies on this machine: Linux %s lacks %s. "+
			"Install the package with the kernel's other modules.", h.Kernel, strings.Join(lacking, ", ")))
	}
	return all
}

// FreePort returns the first UDP port from this one on that no other VPN of the machine has.
func FreePort(port int) int {
	for at := port; at < port+100; at++ {
		socket, err := net.ListenUDP("udp", &net.UDPAddr{Port: at})
		if err == nil {
			_ = socket.Close() // only tried
		}
		if !errors.Is(err, unix.EADDRINUSE) {
			return at
		}
	}
	return port
}

// ConfigDir is where the agent reads what [Host.Settle] wrote.
const ConfigDir = "/etc/muster"

const (
	// SiteFile is the cloud-config that a person gave this machine, or a member of its site.
	SiteFile = ConfigDir + "/site.yaml"
	// machineFile is what was found out for this machine alone. It is read first, so that a person's word counts.
	machineFile = ConfigDir + "/machine.yaml"
	// ownFile is what stays here of SiteFile when the site gives its machines another one, the token for example.
	ownFile = ConfigDir + "/" + trial.MachineFile
)

// SiteFiles are those that hold what SiteFile had when this machine was made a node, as far as the site has not changed it.
func SiteFiles() []string {
	if _, err := os.Stat(ownFile); err != nil {
		return []string{SiteFile}
	}
	return []string{ownFile, SiteFile}
}

// Joined tells whether this machine was made a node by [Host.Settle].
func (h Host) Joined() bool {
	_, err := os.Stat(h.Root + machineFile)
	return !errors.Is(err, fs.ErrNotExist)
}
