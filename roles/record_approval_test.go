package roles

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// newFixtureWithJoin returns a site that was bootstrapped with a join policy, and is past its first hour.
func newFixtureWithJoin(t *testing.T, join JoinPolicy) *fixture {
	f := newFixture(t)
	genesis, _ := f.Genesis()
	policy := DefaultPolicy()
	policy.Join = join
	genesis.Policy = f.json(policy)
	f.put(KeyGenesis, genesis)
	return f
}

func TestAdmit_FollowsPolicyAndApprovals(t *testing.T) {
	firstHour := func(f *fixture) { f.put(KeyMergeGracePeriod, MergeGracePeriod{StepsLeft: 1}) }
	switched := func(f *fixture) { firstHour(f); f.put(KeyPolicy, `{"join":"approval"}`) }
	approval := Approval{By: "ada", Machines: 1, TTLSteps: 1}
	for name, c := range map[string]struct {
		join           JoinPolicy
		prepare        func(*fixture)
		onLink, routed Admission
	}{
		"lan, first hour":      {JoinLAN, firstHour, AdmittedInFirstHour, AdmittedInFirstHour},
		"lan":                  {JoinLAN, nil, AdmittedOnLAN, NotAdmitted},
		"approval, first hour": {JoinApproval, firstHour, AdmittedInFirstHour, NotAdmitted},
		"approval":             {JoinApproval, nil, NotAdmitted, NotAdmitted},
		"open":                 {JoinOpen, nil, AdmittedByToken, AdmittedByToken},
		"switched to approval": {JoinLAN, switched, NotAdmitted, NotAdmitted},
		"unreadable policy":    {"later", nil, NotAdmitted, NotAdmitted},
		"absorbing another site": {
			JoinApproval, func(f *fixture) { f.put(KeyMergeGracePeriod, MergeGracePeriod{StepsLeft: 1, Absorbing: true}) },
			AdmittedInFirstHour, NotAdmitted,
		},
		"approved by ID": {
			JoinApproval, func(f *fixture) { f.put(ApprovalKey(f.nonMember), approval) }, AdmittedByID, AdmittedByID,
		},
		"another ID approved": {
			JoinApproval, func(f *fixture) { f.put(ApprovalKey("node-y"), approval) }, NotAdmitted, NotAdmitted,
		},
		"approved in advance": {
			JoinApproval, func(f *fixture) { f.put(KeyLANApproval, approval) }, AdmittedByLANApproval, NotAdmitted,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureWithJoin(t, c.join)
			if c.prepare != nil {
				c.prepare(f)
			}
			require.Equal(t, c.onLink, Admit(f.fakeView, f.nonMember, true))
			require.Equal(t, c.routed, Admit(f.fakeView, f.nonMember, false))
			require.Equal(t, AdmittedAsFounder, Admit(f.fakeView, f.master, false))
		})
	}
}

func TestMember_NeedsAnAdmissionThatHolds(t *testing.T) {
	f := newFixtureWithJoin(t, JoinApproval)
	joiner, key := f.member(f.nonMember, "new"), MemberKey(f.nonMember)
	for _, joiner.Admission = range []Admission{NotAdmitted, AdmittedAsFounder, AdmittedOnLAN, AdmittedByID} {
		f.requireRefused("needs an approval", f.coordinator, key, joiner)
	}
	f.put(ApprovalKey(f.nonMember), Approval{By: "ada", Machines: 1, TTLSteps: 1})
	f.requireRefused("must use up", f.coordinator, key, joiner)
	require.NoError(t, f.propose(f.coordinator, txn{}.Set(key, f.json(joiner)).Del(ApprovalKey(f.nonMember))))

	senior := f.member(f.w1, "host")
	senior.Admission = AdmittedAsFounder
	f.requireRefused("cannot be changed", f.w1, MemberKey(f.w1), senior)
}

func TestApproval_IsBoundedAndOnlyForMasters(t *testing.T) {
	f := newFixture(t)
	one := Approval{By: "ada", Machines: 1, TTLSteps: 2}
	f.requireAllowed(f.master, ApprovalKey(f.nonMember), one)
	f.requireAllowed(f.master, KeyLANApproval, Approval{By: "ada", Machines: 3, TTLSteps: 2})
	f.requireRefused("not a master", f.w1, ApprovalKey(f.nonMember), one)
	f.requireRefused("not a master", f.w1, KeyLANApproval, one)
	f.requireRefused("not the peer ID", f.master, PrefixApproval+"kiosk", one)
	f.requireRefused("only one machine", f.master, ApprovalKey(f.nonMember), Approval{By: "ada", Machines: 2, TTLSteps: 2})
	f.requireRefused("at most 90 days", f.master, KeyLANApproval, Approval{By: "ada", Machines: 1, TTLSteps: 1 << 20})
	for i := range MaxApprovals {
		f.put(fmt.Sprint(PrefixApproval, i), one)
	}
	f.requireRefused("unused approvals", f.master, KeyLANApproval, one)
}

func TestMayMergeAutomatically_IsFalseUnderApproval(t *testing.T) {
	for _, join := range JoinPolicies {
		f := newFixtureWithJoin(t, join)
		f.put(KeyMergeGracePeriod, MergeGracePeriod{StepsLeft: 1})
		require.Equal(t, join != JoinApproval, MayMergeAutomatically(f), join)
	}
}
