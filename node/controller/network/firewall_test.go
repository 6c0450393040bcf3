package network

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn/firewall"
)

type fakeFirewallTable struct {
	config               *firewall.Config
	isDamaged, isRemoved bool
	err                  error
}

func (f *fakeFirewallTable) Apply(c firewall.Config) (bool, error) {
	f.config = &c
	return f.isDamaged, f.err
}

func (f *fakeFirewallTable) Remove() error {
	f.isRemoved = true
	return nil
}

func firewallSnapshot() *site.Snapshot {
	return &site.Snapshot{OnMesh: true, State: roles.State{Policy: roles.Policy{
		Kubernetes: true, Range: netip.MustParsePrefix("10.187.0.0/16"), VIP: netip.MustParseAddr("10.187.5.5"),
	}}}
}

func TestFirewall_AppliesOnlyWhereKubernetesUsesMesh(t *testing.T) {
	for name, c := range map[string]struct {
		change               func(*site.Snapshot)
		trusted              []string
		isApplied, isRemoved bool
	}{
		"default":           {isApplied: true},
		"off the mesh":      {change: func(s *site.Snapshot) { s.OnMesh = false }, isRemoved: true},
		"no Kubernetes":     {change: func(s *site.Snapshot) { s.State.Policy.Kubernetes = false }, isRemoved: true},
		"unreadable policy": {change: func(s *site.Snapshot) { s.State.Policy = roles.Policy{} }},
		"IPv4 is trusted":   {trusted: []string{"0.0.0.0/0"}, isApplied: true},
		"all are trusted":   {trusted: []string{"0.0.0.0/0", "::/0"}, isRemoved: true},
	} {
		s, table := firewallSnapshot(), &fakeFirewallTable{}
		if c.change != nil {
			c.change(s)
		}
		f := Firewall{Table: table, HostOS: true, Trusted: controllertest.Prefixes(c.trusted...)}
		result, err := f.Reconcile(t.Context(), s)
		require.NoError(t, err, name)
		require.Empty(t, result.Conditions, name)
		require.Equal(t, c.isApplied, table.config != nil, name)
		require.Equal(t, c.isRemoved, table.isRemoved, name)
	}
}

func TestFirewall_SeparatesLANsOnlyOnImage(t *testing.T) {
	for _, c := range []struct{ hostOS, onMesh bool }{{true, true}, {false, true}, {false, false}} {
		s, table := firewallSnapshot(), &fakeFirewallTable{}
		s.OnMesh = c.onMesh
		_, err := (&Firewall{Table: table, HostOS: c.hostOS}).Reconcile(t.Context(), s)
		require.NoError(t, err)
		require.Equal(t, !c.hostOS, table.config.SeparatesLANs)
		require.Equal(t, c.onMesh, table.config.Mesh.IsValid())
	}
}

func TestFirewall_ForwardsVIPOnConfiguredInterface(t *testing.T) {
	// The loopback interface exists everywhere, and is never chosen by its subnet.
	for configured, want := range map[string]string{"lo": "lo", "missing0": ""} {
		table := &fakeFirewallTable{}
		_, err := (&Firewall{Table: table, VIPInterface: configured}).Reconcile(t.Context(), firewallSnapshot())
		require.NoError(t, err, configured)
		require.Equal(t, want, table.config.VIPLink, configured)
	}
}

func TestFirewall_ReportsFailureAndRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, table := firewallSnapshot(), &fakeFirewallTable{}
		f := Firewall{Env: controllertest.Env(nil), Table: table}
		reconcile := func(state fakeFirewallTable) condition.Code {
			*table = state
			result, err := f.Reconcile(t.Context(), s)
			require.NoError(t, err)
			return condition.First(result.Conditions...).Code
		}
		require.Equal(t, condition.FirewallFailed, reconcile(fakeFirewallTable{err: errors.ErrUnsupported}))
		require.Empty(t, reconcile(fakeFirewallTable{}))
		require.Contains(t, table.config.Local, s.State.Policy.VIP)
		require.Equal(t, condition.FirewallRestored, reconcile(fakeFirewallTable{isDamaged: true}))
		require.Equal(t, condition.FirewallRestored, reconcile(fakeFirewallTable{}))
		time.Sleep(firewallRepairMemory)
		require.Empty(t, reconcile(fakeFirewallTable{}))
	})
}
