package contract

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/boot"
)

// testModules are enough for a node with K3s and network policies.
var testModules = []string{
	"loop", "ext4", "overlay", "wireguard", "br_netfilter", "vxlan", "veth", "nf_tables",
	"xt_comment", "xt_conntrack", "xt_mark", "xt_multiport", "xt_statistic",
	"ip_set", "ip_set_hash_ip", "ip_set_hash_net", "xt_set", "xt_physdev", "xt_addrtype", "xt_NFLOG", "xt_limit", "ipt_REJECT",
}

// modularTree returns a complete tree with K3s, whose kernel has no module built in.
func modularTree(t *testing.T) string {
	t.Helper()
	root := completeTree(t, buildInit(t))
	writeFile(t, root, k3sPath, string(elfHeader(amd64)))
	modules := filepath.Join(root, "usr/lib/modules/6.1.0-56")
	require.NoError(t, os.Remove(filepath.Join(modules, "modules.builtin")))
	lines := ""
	for _, m := range testModules {
		lines += "kernel/" + m + ".ko:\n"
		writeFile(t, modules, "kernel/"+m+".ko", "\x7fELF license=GPL\x00vermagic=6.1.0-56 SMP preempt \x00__this_module\x00")
	}
	writeFile(t, modules, "modules.dep", lines)
	return root
}

func TestContractCheck_ReportsModulesThatCannotLoad(t *testing.T) {
	systemtest.Needs(t, "root")
	requireViolations(t, modularTree(t))
	const modules = "usr/lib/modules/6.1.0-56/"
	for name, c := range map[string]struct {
		spoil func(root string)
		want  string
	}{
		"module loading disabled": {
			func(root string) { writeFile(t, root, "etc/sysctl.d/hard.conf", "kernel.modules_disabled = 1\n") },
			"/etc/sysctl.d/hard.conf: sets kernel.modules_disabled=1, which blocks the modules for the mesh and pod networking; remove the setting",
		},
		"a forbidden module": {
			func(root string) {
				writeFile(t, root, "etc/modprobe.d/cis.conf", "install overlay /bin/false\ninstall vxlan /bin/true\n")
			},
			"/etc/modprobe.d/cis.conf: blocks module vxlan (required for pod traffic between nodes); remove that line",
		},
		"a stripped module": {
			func(root string) { writeFile(t, root, modules+"kernel/veth.ko", "vermagic=6.1.0-56 SMP") },
			"/" + modules + "kernel/veth.ko: is stripped of its symbols, so the kernel rejects it; use `strip` only with --strip-debug (required for pod networking)",
		},
		"no depmod": {
			func(root string) { require.NoError(t, os.Remove(root+"/"+modules+"modules.dep")) },
			"/" + modules + "modules.dep: is missing, so no module can be loaded; run `depmod -b ROOTFS 6.1.0-56`",
		},
		"missing module": {
			func(root string) {
				writeFile(t, root, modules+"modules.dep", strings.ReplaceAll(string(mustRead(t, root, modules+"modules.dep")), "overlay", "underlay"))
			},
			"/usr/lib/modules/6.1.0-56: lacks module overlay (required to mount /etc and /var); install the distribution's extra modules package and run `depmod -b ROOTFS 6.1.0-56`",
		},
		"another kernel's module": {
			func(root string) {
				writeFile(t, root, modules+"kernel/vxlan.ko", "vermagic=6.1.0-55 SMP __this_module")
			},
			"/" + modules + "kernel/vxlan.ko: was built for kernel 6.1.0-55, but the image has 6.1.0-56 (required for pod traffic between nodes)",
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := modularTree(t)
			c.spoil(root)
			requireViolations(t, root, c.want)
		})
	}
}

// A false positive would quarantine the image on all machines of a model.
func TestContractCheck_AcceptsAlternativeModule(t *testing.T) {
	systemtest.Needs(t, "root")
	root := modularTree(t)
	writeFile(t, root, "etc/modprobe.d/cis.conf", "install wireguard /bin/false\n")
	dep := "usr/lib/modules/6.1.0-56/modules.dep"
	writeFile(t, root, dep, string(mustRead(t, root, dep))+"kernel/tun.ko:\n")
	writeFile(t, root, "usr/lib/modules/6.1.0-56/kernel/tun.ko", "vermagic=6.1.0-55 SMP __versions __this_module")
	requireViolations(t, root)
}

func TestContractCheck_AcceptsBuiltInModules(t *testing.T) {
	systemtest.Needs(t, "root")
	root := modularTree(t)
	require.NoError(t, os.RemoveAll(root+"/usr/lib/modules/6.1.0-56"))
	writeFile(t, root, "usr/lib/modules/6.1.0-56/modules.builtin",
		"a/loop.ko\na/ext4.ko\na/overlay.ko\na/tun.ko\na/br_netfilter.ko\na/vxlan.ko\na/veth.ko\na/ip_tables.ko\na/xt_comment.ko\n"+
			"a/xt_conntrack.ko\na/xt_mark.ko\na/xt_multiport.ko\na/xt_statistic.ko\n")
	require.Empty(t, Check(root, "linux/amd64"))
}

func TestNotes_WarnsOfMissingNetworkPolicyModule(t *testing.T) {
	systemtest.Needs(t, "root")
	root := modularTree(t)
	before := Notes(root, boot.NewLayout(nil))
	const dep = "usr/lib/modules/6.1.0-56/modules.dep"
	writeFile(t, root, dep, strings.Replace(string(mustRead(t, root, dep)), "kernel/ip_set.ko:\n", "", 1))
	require.Empty(t, Check(root, "linux/amd64"), "the machine still boots and runs pods")
	notes := Notes(root, boot.NewLayout(nil))
	require.Len(t, notes, len(before)+1)
	require.Contains(t, notes[len(before)].Reason, "ip_set")
}
