package pods

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
)

func TestRestoreSysctls_RestoresValuesFromBeforeK3s(t *testing.T) {
	m := Machine{Root: t.TempDir()}
	m.SysctlBackup = filepath.Join(m.Root, "kernel.json")
	set := func(settings map[string]string) {
		for name, value := range settings {
			write(t, m.Root+sysctlRoot+name, value+"\n")
		}
	}
	require.NoError(t, m.RestoreSysctls(), "K3s never ran here")
	const forward, panics, conntrack = "net/ipv4/ip_forward", "kernel/panic", "net/netfilter/nf_conntrack_max"
	set(map[string]string{forward: "0", panics: "0", sysctlRouteLocalnet: "0"})
	require.NoError(t, m.SaveSysctls())
	changed := map[string]string{sysctlRouteLocalnet: "1", forward: "1", panics: "10", sysctlBridgeIPTables: "1", conntrack: "131072"}
	set(changed)
	require.NoError(t, m.SaveSysctls(), "K3s starts again")

	is := func(want map[string]string) {
		t.Helper()
		for name, value := range want {
			text, err := os.ReadFile(m.Root + sysctlRoot + name)
			require.NoError(t, err)
			require.Equal(t, value, string(text), name)
		}
	}
	require.NoError(t, m.restoreSysctls(true))
	is(map[string]string{forward: "1\n", sysctlBridgeIPTables: "1\n", panics: "0", sysctlRouteLocalnet: "0"}) // Docker's containers stay connected
	for range 2 {
		require.NoError(t, m.restoreSysctls(false))
		is(map[string]string{forward: "0", sysctlBridgeIPTables: "0", panics: "0", conntrack: "131072\n"})
	}
}

func TestRestoreSysctls_KeepsForwardingForOtherBridges(t *testing.T) {
	inNetNS(t, func() error {
		const forward = sysctlRoot + "net/ipv4/ip_forward"
		m := Machine{SysctlBackup: filepath.Join(t.TempDir(), "kernel.json")}
		require.NoError(t, os.WriteFile(forward, []byte("0"), 0))
		require.NoError(t, m.SaveSysctls())
		require.NoError(t, os.WriteFile(forward, []byte("1"), 0))
		docker := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "docker0"}}
		require.NoError(t, netlink.LinkAdd(docker))
		for _, want := range []string{"1\n", "0\n"} {
			require.NoError(t, m.RestoreSysctls())
			text, err := os.ReadFile(forward)
			require.NoError(t, err)
			require.Equal(t, want, string(text))
			_ = netlink.LinkDel(docker) // fails in the second iteration
		}
		return nil
	})
}
