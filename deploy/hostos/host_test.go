package hostos

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

const requiredBuiltins = "kernel/net/bridge/br_netfilter.ko\nkernel/fs/overlayfs/overlay.ko\n"

// newEligibleHost returns a host that passes the preflight checks.
func newEligibleHost(t *testing.T) Host {
	t.Helper()
	h := Host{Root: t.TempDir(), Kernel: "6.1.0-13-amd64", Listener: func(string, int) string { return "" }}
	h.writeFile(t, "/run/systemd/system/x", "")
	h.writeFile(t, "/sys/fs/cgroup/cgroup.controllers", "cpu io memory pids\n")
	h.writeFile(t, "/lib/modules/6.1.0-13-amd64/modules.builtin", requiredBuiltins+
		"ip_set.ko ip_set_hash_ip.ko ip_set_hash_net.ko xt_set.ko xt_physdev.ko xt_addrtype.ko nft_log.ko nft_limit.ko ipt_REJECT.ko\n")
	h.writeFile(t, "/lib/modules/6.1.0-13-amd64/modules.dep", "kernel/drivers/net/veth.ko.xz:\nkernel/drivers/net/vxlan/vxlan.ko.xz: kernel/net/ipv4/udp_tunnel.ko.xz\n"+
		"kernel/drivers/net/tun.ko.xz:\nkernel/net/netfilter/nf_tables.ko.xz:\nkernel/net/netfilter/xt_comment.ko.xz:\n"+
		"kernel/net/netfilter/xt_conntrack.ko.xz:\nkernel/net/netfilter/xt_mark.ko.xz:\n"+
		"kernel/net/netfilter/xt_multiport.ko.xz:\nkernel/net/netfilter/xt_statistic.ko.xz:\n")
	return h
}

func (h Host) writeFile(t *testing.T, path, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(h.Root+path), 0o755))
	require.NoError(t, os.WriteFile(h.Root+path, []byte(text), 0o600))
}

func TestPreflight_ReportsBlockersWithFixes(t *testing.T) {
	require.Empty(t, newEligibleHost(t).Preflight())
	for name, c := range map[string]struct {
		change func(h *Host)
		want   string
	}{
		"no systemd": {func(h *Host) { h.Root += "/nowhere" }, "systemd is not running"},
		"an old kernel": {
			func(h *Host) {
				require.NoError(t, os.Rename(h.Root+"/lib/modules/"+h.Kernel, h.Root+"/lib/modules/4.19.0"))
				h.Kernel = "4.19.0"
			}, "Linux 4.19.0 is too old",
		},
		"a Raspberry Pi without the memory cgroup": {func(h *Host) {
			h.writeFile(t, "/sys/fs/cgroup/cgroup.controllers", "cpuset cpu io pids\n")
			h.writeFile(t, "/proc/cgroups", "#subsys_name\thierarchy\tnum_cgroups\tenabled\nmemory\t0\t65\t0\n")
		}, "cgroup_enable=memory"},
		"a Raspberry Pi with Ubuntu": {
			func(h *Host) {
				h.writeFile(t, "/lib/modules/"+h.Kernel+"/modules.dep", "kernel/net/veth.ko:\nx/tun.ko:\n")
			},
			"lacks vxlan, ",
		},
		"a kernel that was updated": {
			func(h *Host) { h.Kernel = "6.1.0-12-amd64" }, "reboot the machine",
		},
		"K3s already installed": {
			func(h *Host) { h.writeFile(t, "/etc/systemd/system/k3s-agent.service", "") }, "k3s-agent-uninstall.sh",
		},
		"another Kubernetes": {func(h *Host) {
			h.Listener = func(protocol string, port int) string {
				if protocol == "tcp" && port == 10250 {
					return "kubelet (PID 7)"
				}
				return ""
			}
		}, "port 10250 is in use by kubelet (PID 7), but Kubernetes needs it"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newEligibleHost(t)
			c.change(&h)
			require.Contains(t, strings.Join(h.Preflight(), "\n"), c.want)
		})
	}
}

// k3s#6474, #7296, #7372: K3s exits with only "permission denied".
func TestPreflight_ReportsNoexecMount(t *testing.T) {
	systemtest.Needs(t, "root")
	h := newEligibleHost(t)
	h.writeFile(t, "/var/lib/x", "")
	require.NoError(t, unix.Mount("muster-test", h.Root+"/var", "tmpfs", unix.MS_NOEXEC, ""))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(h.Root+"/var", 0)) })
	h.writeFile(t, "/var/lib/x", "")
	output := h.Preflight()
	require.Len(t, output, 1)
	require.Contains(t, output[0], "/var is mounted noexec")
	require.Contains(t, output[0], "mount -o remount,exec /var`")
	require.NoError(t, unix.Mount("", h.Root+"/var", "", unix.MS_REMOUNT, ""), "the suggested remedy")
	require.Empty(t, h.Preflight())
}

func TestPreflight_AcceptsContainerWithoutModuleList(t *testing.T) {
	h := newEligibleHost(t)
	require.NoError(t, os.RemoveAll(h.Root+"/lib/modules"))
	require.Empty(t, h.Preflight())
}

func TestPreflight_AcceptsNodesOwnK3s(t *testing.T) {
	h := newEligibleHost(t)
	h.writeFile(t, machineFile, "")
	h.writeFile(t, "/var/lib/rancher/k3s/server/db/x", "")
	require.Empty(t, h.Preflight())
}

func TestAdvisories_WarnOfWebServerPortConflict(t *testing.T) {
	h := newEligibleHost(t)
	h.Listener = func(protocol string, port int) string {
		if protocol == "tcp" && port == 443 {
			return "nginx (PID 7)"
		}
		return ""
	}
	output := h.Advisories(51820)
	require.Len(t, output, 1)
	require.Contains(t, output[0], "nginx (PID 7) is listening on port 443")
	require.Contains(t, output[0], "--disable=traefik")
}

func TestAdvisories_WarnOfSELinuxWithoutK3sPolicy(t *testing.T) {
	h := newEligibleHost(t)
	h.writeFile(t, "/sys/fs/selinux/enforce", "0")
	require.Empty(t, h.Advisories(51820))
	h.writeFile(t, "/sys/fs/selinux/enforce", "1")
	require.Contains(t, strings.Join(h.Advisories(51820), "\n"), "k3s-selinux")
	h.writeFile(t, "/usr/share/selinux/packages/k3s.pp", "")
	require.Empty(t, h.Advisories(51820))
}

func TestAdvisories_ListFirewallCommands(t *testing.T) {
	h := newEligibleHost(t)
	for _, unit := range []string{"sysinit.target.wants/nftables", "multi-user.target.wants/ufw", "multi-user.target.wants/firewalld"} {
		h.writeFile(t, "/etc/systemd/system/"+unit+".service", "[Service]\n")
	}
	h.writeFile(t, "/etc/ufw/ufw.conf", "# comment\nENABLED=no\n")
	h.writeFile(t, "/etc/nftables.conf", "chain input { type filter hook input priority filter; }\n")
	h.writeFile(t, "/etc/firewalld/zones/public.xml", `<port port="4847" protocol="tcp"/>`)
	require.Empty(t, h.Advisories(51820), "the ports are open")
	h.writeFile(t, "/etc/ufw/ufw.conf", "# comment\nENABLED=yes\n")
	h.writeFile(t, "/etc/nftables.conf", "chain input { type filter hook input priority filter; policy drop; }\n")
	h.writeFile(t, "/etc/firewalld/zones/public.xml", "")
	h.writeFile(t, "/run/docker.sock", "")
	output := strings.Join(h.Advisories(51821), "\n")
	for _, want := range []string{
		"Docker will keep running", "ufw allow 51821/udp", "--add-port=51821/udp", "udp dport { 4847, 51821 } accept",
	} {
		require.Contains(t, output, want)
	}
}

func TestHost_WarnsOfCgroupV1(t *testing.T) {
	h := newEligibleHost(t)
	require.NoError(t, os.Remove(h.Root+"/sys/fs/cgroup/cgroup.controllers"))
	h.writeFile(t, "/proc/cgroups", "memory\t4\t65\t1\n")
	require.Empty(t, h.Preflight())
	require.Contains(t, strings.Join(h.Advisories(51820), "\n"), "cgroup v1")
}

func TestHost_WarnsOfMissingNetworkPolicyModules(t *testing.T) {
	h := newEligibleHost(t)
	h.writeFile(t, "/lib/modules/6.1.0-13-amd64/modules.builtin", requiredBuiltins)
	require.Empty(t, h.Preflight())
	require.Contains(t, strings.Join(h.Advisories(51820), "\n"), "ip_set")
}

func TestPreflight_DoesNotRepeatCgroupAdviceThatWasFollowed(t *testing.T) {
	const file, enable = "/boot/firmware/cmdline.txt", "cgroup_enable=memory"
	for want, files := range map[string]map[string]string{
		"only the first line":       {file: "rootwait\n" + enable},
		"Reboot":                    {file: "rootwait " + enable},
		"ignores /boot/cmdline.txt": {file: "rootwait", "/boot/cmdline.txt": enable},
		"obeys `cgroup_disable":     {file: enable, "/proc/cmdline": "cgroup_disable=memory " + enable},
		"CONFIG_MEMCG":              {"/proc/cmdline": enable},
	} {
		h := newEligibleHost(t)
		h.writeFile(t, "/sys/fs/cgroup/cgroup.controllers", "cpu\n")
		for path, text := range files {
			h.writeFile(t, path, text)
		}
		require.Contains(t, h.Preflight()[0], want)
	}
}
