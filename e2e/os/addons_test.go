package os_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// The modules are from Cilium's system requirements and `calicoctl node checksystem`. The paths are the hostPath volumes of
// their DaemonSets and of local-path-provisioner's helper pod, and where Cilium's sysctlfix writes.
func TestLongOSImage_MeetsRequirementsOfAddons(t *testing.T) {
	const (
		modules = "xfrm_user vxlan geneve ipip cls_bpf sch_ingress sch_fq tcp_diag udp_diag xt_TPROXY xt_socket xt_CT xt_mark " +
			"xt_comment xt_set ip_set_hash_ip ip_set_hash_net ip_set_hash_netnet ip_tables ip6_tables ipt_REJECT ipt_rpfilter " +
			"nf_conntrack_netlink xt_addrtype xt_conntrack xt_multiport xt_u32 xt_bpf xt_ipvs xt_sctp xt_connlimit"
		persistent = "/opt/cni/bin /etc/cni/net.d /var/lib/calico /var/lib/cni/networks /var/log/calico/cni " +
			"/usr/libexec/kubernetes/kubelet-plugins/volume/exec/nodeagent~uds /opt/local-path-provisioner/pvc-1"
		ephemeral = "/var/run/cilium /var/run/calico /var/run/nodeagent /etc/sysctl.d"
	)
	m := startMachine(t, vm.Options{Disk: newOverlay(t, bareSystem.disk(t, testName(t), siteConfig(t, 1, false)))})
	m.waitReady()
	check := func(script string) {
		t.Helper()
		out, err := m.try(script)
		assert.NoError(t, err, "%s: %s", script, out)
	}
	check("modprobe --all " + modules)
	check("test -f /sys/kernel/btf/vmlinux && test -d /lib/modules && findmnt --types bpf /sys/fs/bpf")
	// Both mount file systems for the host from their pods.
	check("for d in /sys/fs/bpf /run; do findmnt --output PROPAGATION $d | grep shared || exit 1; done")
	check("for d in " + persistent + " " + ephemeral + "; do mkdir -p $d && cp /usr/bin/true $d || exit 1; done")
	check("ip rule add fwmark 0x200/0xf00 table 2004 && systemctl restart systemd-networkd && " +
		"networkctl list && ip rule | grep 2004")
	// A DNS server with the host's network binds port 53 on every address, and the node does not ask it.
	check(`test -z "$(ss --no-header --listening --numeric --tcp --udp sport = 53)"`)
	check("test -s /etc/resolv.conf && ! grep '^nameserver 127' /etc/resolv.conf")

	m.reboot()
	m.waitReady()
	check("for d in " + persistent + "; do $d/true || exit 1; done")
}
