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
	policy.Pods = netip.MustParsePrefix("10.187.0.0/16")
	named := founderAt("b", policy, "192.168.1.2/24")
	named.Addresses = append(named.Addresses, netip.MustParseAddr("10.173.7.10")) // from p2p.bootstrap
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

func addrs(texts ...string) (all []netip.Addr) {
	for _, text := range texts {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

// microk8s#429: the company's servers are behind the router.
func TestPlanFounding_DefaultRangeAvoidsRoutes(t *testing.T) {
	policy := roles.DefaultPolicy()
	policy.MinimumNodes = 1
	founder := founderAt("a", policy, "192.168.1.2/24")
	founder.Routes = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	founded, reasons := PlanFounding("a", []Candidate{founder})
	require.Empty(t, reasons, "a wide route is no conflict with pods")
	require.Equal(t, "172.30.0.0/16", founded.Range.String())

	founder.Policy.Range = netip.MustParsePrefix("10.77.0.0/24")
	founded, reasons = PlanFounding("a", []Candidate{founder})
	require.Empty(t, reasons, "a configured range may be inside a route")
	require.Equal(t, founder.Policy.Range, founded.Range)
}

func TestPlanFounding_RejectsRouteOrVIPInKubernetesNetwork(t *testing.T) {
	policy := roles.DefaultPolicy()
	policy.MinimumNodes = 1
	routed, withVIP := founderAt("a", policy, "192.168.1.2/24"), founderAt("a", policy, "10.0.0.2/8")
	routed.Routes = []netip.Prefix{netip.MustParsePrefix("10.43.8.0/24")}
	withVIP.Policy.VIP = netip.MustParseAddr("10.43.0.5")
	for _, founder := range []Candidate{routed, withVIP} {
		_, reasons := PlanFounding("a", []Candidate{founder})
		require.Equal(t, []condition.Code{condition.FounderNetworkConflict}, reasons.Codes())
		require.Equal(t, "--service-cidr", reasons[0].Args["flag"])
	}
}

func TestPlanner_AssignsUnusedAddressInOverlappingLAN(t *testing.T) {
	lan := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/21")}
	for name, test := range map[string]struct {
		member, joiner []netip.Addr // what w and n use; the next address is 10.1.0.5
		want           string
	}{
		"no collision":               {joiner: addrs("10.1.3.9"), want: "10.1.0.5"},
		"in use by a member":         {member: addrs("10.1.0.5", "10.1.0.6"), want: "10.1.0.7"},
		"in use by the joining node": {joiner: addrs("10.1.0.5"), want: netip.Addr{}.String()},
	} {
		t.Run(name, func(t *testing.T) {
			s := smallSite()
			s.Members = append(s.Members, roles.Member{ID: "n", Hostname: "n", JoinIndex: 2})
			in := roles.Input{State: s, Self: "a", Health: alive("a", "b", "c")}
			in.Health["w"] = roles.Health{Alive: true, LANs: lan, Addresses: test.member}
			in.Health["n"] = roles.Health{Alive: true, LANs: lan, Addresses: test.joiner}
			require.Equal(t, test.want, roles.Apply(s, Next(in).Decisions...).Addresses["n"].String())
		})
	}
}
