package site

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// The test follows "Change the router" and "Change the subnet" in docs/guides/networking.md. The lab has no
// systemd-networkd, so a step per MAC address does with ip(8) what the guide's files do.
func TestLongStaticAddresses_MoveToAnotherRouterAndSubnet(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.NoK3s = 2, true
	s := startSite(t, 2, config, withoutK3sBinary, withImage(buildImage(t, "v1", nil)))
	s.waitReady(formTimeout)
	master, worker := s.masters()[0], s.byRole()["worker"][0]

	macs, oldAddresses, newAddresses := map[string]string{}, map[string]string{}, map[string]string{}
	for i, name := range s.names() {
		address, err := s.NodeAddr(name)
		require.NoError(t, err)
		macs[name] = strings.TrimSpace(s.run(name, "cat", "/sys/class/net/eth0/address"))
		oldAddresses[name] = address.String() + "/16"
		newAddresses[name] = fmt.Sprintf("10.48.0.%d/24", 41+i)
	}
	static := func(gateway netip.Addr, addresses ...map[string]string) []byte {
		var steps []any
		for _, name := range s.names() {
			commands := []string{"ip -4 address flush dev eth0"}
			for _, byNode := range addresses {
				commands = append(commands, "ip address add "+byNode[name]+" dev eth0")
			}
			steps = append(steps, map[string]any{
				"if":       "grep -q " + macs[name] + " /sys/class/net/eth0/address",
				"commands": append(commands, "ip route replace default via "+gateway.String()),
			})
		}
		config.Extra = map[string]any{"stages": map[string]any{"kairos-agent.bootstrap": steps}}
		return config.yaml(t)
	}
	// The master's own reboot ends `config apply` there.
	waitDone := func(output string) {
		t.Helper()
		s.eventually(readyTimeout, "the configuration is done, after: "+output, func() error {
			status, err := lab.Call(t.Context(), s.Lab, master, api.GetConfig, nil)
			if err == nil && status.State != api.ConfigurationDone {
				err = fmt.Errorf("it is %+v", status)
			}
			return err
		})
	}
	requireGateway := func(want netip.Addr) {
		t.Helper()
		s.waitReady(formTimeout)
		for _, name := range s.names() {
			require.Contains(t, s.run(name, "ip", "route", "show", "default"), "via "+want.String()+" ", name)
		}
	}
	oldRouter, err := s.SwitchAddr()
	require.NoError(t, err)
	newRouter, typo := oldRouter.Prev(), oldRouter.Prev().Prev()
	routerOfNewSubnet := netip.MustParseAddr("10.48.0.1")

	t.Log("a typo in the gateway stops at the canary")
	out, err := s.applyConfig(master, static(typo, oldAddresses))
	require.Error(t, err, out)
	require.Contains(t, out, "the gateway "+typo.String()+" on eth0 does not answer")
	requireGateway(oldRouter)

	t.Log("the canary waits while the old router is off, and the new one is not on yet")
	text := static(newRouter, oldAddresses)
	var applying sync.WaitGroup
	t.Cleanup(applying.Wait)
	applying.Go(func() { out, _ = s.applyConfig(master, text) })
	s.waitCondition(formTimeout, worker, condition.RouterLost, newRouter.String())
	s.ipOnSwitch("address", "delete", oldRouter.String()+"/16", "dev", "lan0")
	s.waitCondition(3*time.Minute, worker, condition.RouterOutage)
	s.ipOnSwitch("address", "add", newRouter.String()+"/16", "dev", "lan0")
	applying.Wait()
	waitDone(out)
	requireGateway(newRouter)

	t.Log("the nodes move to another subnet in two steps")
	s.ipOnSwitch("address", "add", routerOfNewSubnet.String()+"/24", "dev", "lan0")
	out, _ = s.applyConfig(master, static(newRouter, oldAddresses, newAddresses))
	waitDone(out)
	out, _ = s.applyConfig(master, static(routerOfNewSubnet, newAddresses))
	waitDone(out)
	s.ipOnSwitch("address", "delete", newRouter.String()+"/16", "dev", "lan0")
	requireGateway(routerOfNewSubnet)
	for _, name := range s.names() {
		require.NotContains(t, s.run(name, "ip", "-4", "address", "show", "dev", "eth0"), oldAddresses[name])
	}
}
