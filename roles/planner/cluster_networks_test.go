package planner

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

func founderAt(id roles.NodeID, policy roles.Policy, addresses ...string) Candidate {
	c := Candidate{ID: id, Hostname: "box-" + string(id), Policy: policy}
	for _, text := range addresses {
		p := netip.MustParsePrefix(text)
		c.LANs, c.Addresses = append(c.LANs, p.Masked()), append(c.Addresses, p.Addr())
	}
	return c
}

func TestPlanFounding_RejectsFounderInKubernetesNetwork(t *testing.T) {
	policy := roles.DefaultPolicy()
	founded, reasons := PlanFounding("a",
		[]Candidate{founderAt("a", policy, "10.42.0.11/23"), founderAt("b", policy, "10.42.0.12/23")})
	require.Zero(t, founded)
	require.Len(t, reasons, 1)
	require.Equal(t, condition.FounderNetworkConflict.New("name", "box-a (a)", "address", "10.42.0.11",
		"network", "10.42.0.0/16", "flag", "--cluster-cidr", "free", "10.44.0.0/16"), reasons[0])

	policy.Pods = netip.MustParsePrefix("10.44.0.0/16")
	founded, reasons = PlanFounding("a",
		[]Candidate{founderAt("a", policy, "10.42.0.11/23"), founderAt("b", policy, "10.42.0.12/23")})
	require.Empty(t, reasons)
	require.Equal(t, policy.Pods, founded.Policy.Pods)

	policy = roles.DefaultPolicy()
	policy.Kubernetes = false
	_, reasons = PlanFounding("a",
		[]Candidate{founderAt("a", policy, "10.42.0.11/23"), founderAt("b", policy, "10.43.0.12/23")})
	require.Empty(t, reasons, "there are no pods")

	_, reasons = PlanFounding("a",
		[]Candidate{
			founderAt("a", roles.DefaultPolicy(), "10.0.0.11/8"), founderAt("b", roles.DefaultPolicy(), "10.0.0.12/8"),
		})
	require.Empty(t, reasons, "a wide network is no harm while nobody has an address there")
}

func TestPlanFounding_RangeAvoidsConfiguredAddresses(t *testing.T) {
	policy := roles.DefaultPolicy()
	policy.Pods = netip.MustParsePrefix("10.1.0.0/16")
	named := founderAt("b", policy, "192.168.1.2/24")
	named.Addresses = append(named.Addresses, netip.MustParseAddr("10.101.7.10")) // from p2p.bootstrap
	founded, reasons := PlanFounding("a", []Candidate{founderAt("a", policy, "192.168.1.1/24"), named})
	require.Empty(t, reasons)
	require.Equal(t, "10.201.0.0/16", founded.Range.String())
}

func TestPlanFounding_StaticWorkerAdoptsMastersNetworks(t *testing.T) {
	master, worker := roles.DefaultPolicy(), roles.DefaultPolicy()
	master.Pods, master.Services = netip.MustParsePrefix("10.44.0.0/16"), netip.MustParsePrefix("10.45.0.0/16")
	b := founderAt("b", worker)
	b.StaticRole = roles.Worker
	candidates := []Candidate{founderAt("a", master), b}
	byMaster, reasons := PlanFounding("a", candidates)
	require.Empty(t, reasons)
	byWorker, reasons := PlanFounding("b", candidates)
	require.Empty(t, reasons)
	require.Equal(t, byMaster, byWorker)
	require.Equal(t, master.Pods, byWorker.Policy.Pods)

	other := master
	other.Pods = netip.MustParsePrefix("10.46.0.0/16")
	for _, self := range []roles.NodeID{"a", "b", "c"} {
		_, reasons = PlanFounding(self, append(candidates[:2:2], founderAt("c", other)))
		require.Len(t, reasons, 1, "%s: all masters need the same", self)
		require.Equal(t, condition.PolicyMismatch, reasons[0].Code)
		require.Contains(t, reasons[0].Args["differences"], "--cluster-cidr")
	}
}
