package planner

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/roles"
)

func randomCandidates(t *rapid.T, policy roles.Policy) []Candidate {
	var candidates []Candidate
	for i := range rapid.IntRange(1, 12).Draw(t, "candidates") {
		c := Candidate{ID: roles.NodeID(fmt.Sprintf("id%02d", i)), Policy: policy}
		static := []roles.Role{roles.None, roles.None, roles.Master, roles.Worker}
		c.StaticRole = rapid.SampledFrom(static).Draw(t, "static role")
		c.JoinOnly = rapid.IntRange(0, 5).Draw(t, "join_only") == 0
		c.Conflict = rapid.IntRange(0, 9).Draw(t, "conflict") == 0
		c.LANs = []netip.Prefix{netip.MustParsePrefix(rapid.SampledFrom([]string{
			"192.168.1.0/24", "10.187.0.0/24", "10.173.0.0/16", "10.0.0.0/8", "172.16.0.0/12", "fd00::/64",
		}).Draw(t, "lan"))}
		candidates = append(candidates, c)
	}
	return candidates
}

// One set of candidates yields one record, regardless of the proposer and their order, and the record satisfies the
// policy.
func TestPlanFounding_IsDeterministicAcrossNodes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		policy := randomPolicy().Draw(t, "policy")
		candidates := randomCandidates(t, policy)
		shuffled := rapid.Permutation(candidates).Draw(t, "order")

		var records []Founding
		for _, c := range shuffled {
			founding, reasons := PlanFounding(c.ID, shuffled)
			if c.JoinOnly || c.Conflict {
				require.NotEmpty(t, reasons)
			}
			if len(reasons) > 0 {
				require.Zero(t, founding)
				continue
			}
			again, _ := PlanFounding(c.ID, candidates)
			require.Equal(t, founding, again)
			records = append(records, founding)
		}
		for _, record := range records {
			require.Equal(t, records[0], record)
			checkFounding(t, record, policy, candidates)
		}
	})
}

func checkFounding(t *rapid.T, f Founding, policy roles.Policy, candidates []Candidate) {
	require.GreaterOrEqual(t, len(f.Founders), policy.FoundingSize())
	require.Len(t, f.Masters, policy.MasterCount())
	require.True(t, slices.IsSorted(f.Founders) && slices.IsSorted(f.Masters))
	require.Equal(t, f.Range, f.Policy.Range)
	require.Subset(t, f.Founders, f.Masters)
	require.NoError(t, f.Policy.Validate())

	otherMasters, refusedStatic := false, false
	for _, c := range candidates {
		founder, master := slices.Contains(f.Founders, c.ID), slices.Contains(f.Masters, c.ID)
		eligible := !c.JoinOnly && !c.Conflict
		require.Equal(t, eligible, founder || (eligible && len(f.Founders) == founderLimit(policy)), "%s", c.ID)
		require.False(t, master && c.StaticRole == roles.Worker)
		require.False(t, master && c.StaticRole == roles.None && !policy.Auto)
		otherMasters = otherMasters || master && c.StaticRole == roles.None
		refusedStatic = refusedStatic || eligible && !master && c.StaticRole == roles.Master
		if eligible {
			_, overlaps := roles.FindOverlap(f.Range, c.LANs)
			require.False(t, overlaps)
		}
	}
	require.False(t, otherMasters && refusedStatic, "a static master is skipped")
}

func TestPlanFounding_ReportsBlockers(t *testing.T) {
	node := func(id roles.NodeID, change func(*Candidate)) Candidate {
		c := Candidate{ID: id, Hostname: "kairos", Policy: roles.DefaultPolicy()}
		if change != nil {
			change(&c)
		}
		return c
	}
	lan := func(prefixes ...string) func(*Candidate) {
		return func(c *Candidate) {
			for _, p := range prefixes {
				c.LANs = append(c.LANs, netip.MustParsePrefix(p))
			}
		}
	}
	chosen := func(prefix string) func(*Candidate) {
		return func(c *Candidate) { c.Policy.Range = netip.MustParsePrefix(prefix) }
	}
	for name, test := range map[string]struct {
		candidates []Candidate
		want       condition.List
	}{
		"nobody": {nil, condition.FactsPending.New().List()},
		"own key held twice": {
			[]Candidate{node("a", func(c *Candidate) { c.Conflict = true }), node("b", nil)},
			condition.IdentityConflict.New().List(),
		},
		"own ID seen twice": {
			[]Candidate{node("a", nil), node("a", nil), node("b", nil)},
			condition.IdentityConflict.New().List(),
		},
		"another's key held twice": {
			[]Candidate{node("a", nil), node("12D3KooWbbbb2222", nil), node("12D3KooWbbbb2222", nil)},
			condition.List{
				condition.TooFewNodes.New("required", 2, "minimum", 2, "masters", 1, "names", "kairos (a)", "missing", 1),
				condition.TypeIdentityConflict.Warning("excluded", "name", "kairos (…bbbb2222)"),
			},
		},
		"impossible policy": {
			[]Candidate{node("a", func(c *Candidate) { c.Policy.MinimumNodes, c.Policy.ReplaceAfter = 0, 0 })},
			condition.PolicyInvalid.New("error", "minimum_nodes is 0: it must be at least 1; replace_after is 0s: it must be between 1s and 720h").List(),
		},
		"range of one's own in a LAN": {
			[]Candidate{
				node("a", chosen("10.7.0.0/16")),
				node("b", func(c *Candidate) { chosen("10.7.0.0/16")(c); lan("10.7.1.0/24")(c) }),
			},
			condition.List{
				condition.MeshRangeRejected.New("range", "10.7.0.0/16"),
				condition.RangeOverlapsLAN.New("range", "10.7.0.0/16", "network", "10.7.1.0/24", "name", "kairos (b)"),
			},
		},
		"no range left": {
			[]Candidate{
				node("a", lan("10.0.0.0/8", "172.16.0.0/12")), node("b", lan("192.168.0.0/16", "100.64.0.0/10")),
			},
			condition.List{
				condition.NoMeshRange.New("range", "100.101.0.0/16"),
				condition.RangeOverlapsLAN.New("range", "100.101.0.0/16", "network", "100.64.0.0/10", "name", "kairos (b)"),
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			founding, reasons := PlanFounding("a", test.candidates)
			conditiontest.MatchAll(t, test.want, reasons)
			require.Zero(t, founding)
		})
	}
}

func TestPlanFounding_LimitsNumberOfFounders(t *testing.T) {
	var candidates []Candidate
	for i := range roles.MaxFounders + 2 {
		candidates = append(candidates, Candidate{
			ID: roles.NodeID(fmt.Sprintf("id%02d", i)), Policy: roles.DefaultPolicy(),
		})
	}
	candidates[roles.MaxFounders+1].StaticRole = roles.Master

	founding, reasons := PlanFounding("id00", candidates)
	require.Empty(t, reasons)
	require.Len(t, founding.Founders, usualFounders)
	require.Equal(t, []roles.NodeID{"id65"}, founding.Masters,
		"a static master is among the founders wherever it sorts")
	_, reasons = PlanFounding("id64", candidates)
	require.Equal(t, condition.FounderLimitReached.New("names", displayNames(candidates[65:])).List(), reasons)

	candidates[40].LANs = []netip.Prefix{founding.Range}
	avoiding, _ := PlanFounding("id00", candidates)
	require.Equal(t, roles.DefaultMeshRanges[1], avoiding.Range, "the networks of the other nodes count too")
	candidates[40].Policy.MinimumNodes++
	_, reasons = PlanFounding("id00", candidates)
	require.Equal(t, []condition.Code{condition.PolicyMismatch}, reasons.Codes())

	for i := range candidates {
		candidates[i].Policy = roles.DefaultPolicy()
		candidates[i].Policy.Join = roles.JoinApproval
	}
	founding, _ = PlanFounding("id00", candidates)
	require.Len(t, founding.Founders, roles.MaxFounders, "the others might need an approval")
}

func TestMeshRanges_AreValidAndDisjoint(t *testing.T) {
	require.Equal(t, "10.187.0.0/16", roles.DefaultMeshRanges[0].String())
	for i, r := range roles.DefaultMeshRanges {
		policy := roles.DefaultPolicy()
		policy.Range, policy.MinimumNodes = r, roles.MaxFounders
		require.NoError(t, policy.Validate())
		_, overlaps := roles.FindOverlap(r, roles.DefaultMeshRanges[:i])
		require.False(t, overlaps, "%s overlaps another", r)
	}
}

func TestPlanFounding_OmitsDatastoreCredentials(t *testing.T) {
	policy := roles.DefaultPolicy()
	policy.ExternalDB = "mysql://root:s3cr3t@tcp(db:3306)/k3s"
	founding, reasons := PlanFounding("a", []Candidate{{ID: "a", Policy: policy}, {ID: "b", Policy: policy}})
	require.Empty(t, reasons)
	require.Equal(t, "mysql://tcp(db:3306)/k3s", founding.Policy.ExternalDB)
	_, mismatches := PlanFounding("a", []Candidate{{ID: "a", Policy: policy}, {ID: "b", Policy: roles.DefaultPolicy()}})
	require.Len(t, mismatches, 1)
	require.NotContains(t, fmt.Sprint(mismatches[0].Args), "s3cr3t")
}

// With an invalid policy the planner would decide nothing, and only a master can change the policy.
func TestPlanFounding_RangeAvoidsVIP(t *testing.T) {
	policy := roles.DefaultPolicy()
	policy.VIP = netip.MustParseAddr("10.1.0.100") // its network is on a NIC that is not up yet
	founding, reasons := PlanFounding("a", []Candidate{{ID: "a", Policy: policy}, {ID: "b", Policy: policy}})
	require.Empty(t, reasons)
	require.NoError(t, founding.Policy.Validate())
}
