package recovery

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestRecovery_TakesOnlyUnprivilegedChangesFromAWorker(t *testing.T) {
	const joined = "12D3KooWHFd1gyNYFqxt7ke9FY2VoVVWY2XSPhvL9vg2pB6wQGfa"
	own := sitetest.Site(t)
	changes := func(key string, value any) []string {
		return privilegedChanges(own, own.With([]roles.Mutation{{Key: key, Value: sitetest.Record(t, key, 0, value).Value}}))
	}
	require.Empty(t, privilegedChanges(own, own))
	require.Empty(t, changes(roles.NameKey(sitetest.B), roles.Name{Name: "b"}))
	require.Empty(t, changes(roles.RoleKey(joined), roles.RoleRecord{Role: roles.Worker}))
	for key, value := range map[string]any{
		roles.RoleKey(sitetest.B): roles.RoleRecord{Role: roles.MasterHA},
		roles.RoleKey(joined):     roles.RoleRecord{Role: roles.MasterHA},
		roles.NameKey(sitetest.A): roles.Name{Name: "taken"},
		roles.ApprovalKey(joined): roles.Approval{},
		roles.MemberKey(joined):   roles.MemberRecord{},
		roles.KeyEnrolment:        roles.Enrolment{Epoch: 1},
		roles.KeyRollout:          rollout.Apply(rollout.State{}, rollout.Start{Target: rollout.Image{Digest: "sha256:evil"}}),
		roles.UserKey(sitetest.B): roles.User{Level: roles.LevelAdmin},
		roles.KeyConfiguration:    roles.Configuration{Target: "a"},
		roles.DNSKey("registry"):  roles.DNS{A: []string{"192.0.2.1"}},
		"a future kind":           struct{}{},
	} {
		require.Equal(t, []string{key}, changes(key, value))
	}
	deleted := own.With([]roles.Mutation{{Key: roles.MemberKey(sitetest.B)}})
	require.Equal(t, []string{roles.MemberKey(sitetest.B)}, privilegedChanges(own, deleted))
}

func TestRecovery_IsRefusedWhileQuorumExists(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	other, err := site.PeerOf(sitetest.B)
	require.NoError(t, err)
	in := Input{
		Self: self, Status: ledger.Status{Voters: []peer.ID{self, other}}, LoseNewer: true,
		State:  roles.State{Roles: map[roles.NodeID]roles.Role{site.NodeID(self): roles.MasterInit}},
		Survey: []ledger.SurveyResult{{Node: self, Voter: true}, {Node: other}},
		Name:   func(peer.ID) string { return "kiosk-2" },
	}
	require.Empty(t, in.refusals())
	in.Survey[1].Voter = true
	require.True(t, in.refusals().Has(condition.QuorumReachable))
	in.Survey[1].AwaitsVote = true
	require.Empty(t, in.refusals(), "a master that lost its log cannot vote")
	in.Survey[1].Coordinator = self.String() // a worker's claim is enough
	require.Len(t, in.refusals(), 1)
	require.Equal(t, condition.QuorumExists.New("node", other, "coordinator", self), in.refusals()[0])
}

// The second founding master's agent has been running, but its K3s has not joined. Then the first master's disk fails.
// With the witness, the second master has quorum, but no cluster to join.
func TestRecovery_IsAllowedOnStrandedMaster(t *testing.T) {
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	other, err := site.PeerOf(sitetest.B)
	require.NoError(t, err)
	in := Input{
		Self: self, Status: ledger.Status{Voters: []peer.ID{self, other}}, LoseNewer: true,
		State: roles.State{Roles: map[roles.NodeID]roles.Role{
			site.NodeID(self): roles.MasterHA, site.NodeID(other): roles.MasterInit,
		}, Members: []roles.Member{{ID: site.NodeID(self)}, {ID: site.NodeID(other)}}, Tiebreaker: &roles.Tiebreaker{Witness: "w"}},
		Survey: []ledger.SurveyResult{{Node: self, Voter: true, Coordinator: self.String()}},
		Name:   func(peer.ID) string { return "kiosk-2" },
	}
	require.Equal(t, condition.QuorumExists, in.refusals()[0].Code, "there is no cluster yet")
	in.State.Policy.Kubernetes = true
	in.State.Epoch = &roles.Epoch{N: 1, CAHash: "c0ffee"}
	require.True(t, in.isStranded())
	in.Survey = append(in.Survey, ledger.SurveyResult{Node: other, Coordinator: self.String()})
	require.False(t, in.isStranded(), "the other master is reachable")
}
