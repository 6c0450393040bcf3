package ledger

import (
	"encoding/json"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// newEstablishedSite returns a site past its first hour, with its masters and one worker on the link testLink.
func newEstablishedSite(t *testing.T, masters int, join roles.JoinPolicy) (s *testSite, worker *testNode) {
	s = newSite(t, masters+1, masters).found()
	s.commit(recordOp(t, roles.KeyPolicy, map[string]any{"join": join}))
	s.waitForIndex(s.coordinator().Index())
	return s, s.nodes[masters]
}

// enrolFrom makes a new machine on a link ask via for admission. The link "" is behind a router.
func (s *testSite) enrolFrom(name, link string, via *testNode) (*testNode, error) {
	n := s.addNode(name)
	n.host.Link, n.host.NonMember = link, true
	_, err := Enrol(testContext(s.t), n.host, via.id(), n.identity, joinerRequest)
	return n, err
}

func admissionOf(t *testing.T, v decisions.View, n *testNode) roles.Admission {
	record, _, err := roles.Read[roles.MemberRecord](v, roles.MemberKey(nodeID(n.id())))
	require.NoError(t, err)
	return record.Value.Admission
}

func TestEnrol_AdmitsLateMachineOnlyOnAMastersLink(t *testing.T) {
	s, worker := newEstablishedSite(t, 3, roles.JoinLAN)
	c := s.coordinator()
	other := s.nodes[0]
	if other == c {
		other = s.nodes[1]
	}
	before := c.Index()
	routed, err := s.enrolFrom("routed", "", c)
	require.ErrorIs(t, err, ErrPending)
	require.Equal(t, routed.id(), c.host.Pending().List()[0].ID)
	worker.host.Link = "annex"
	_, err = s.enrolFrom("beside a worker", "annex", worker)
	require.ErrorIs(t, err, ErrPending)
	require.Equal(t, before, s.coordinator().Index(), "a pending machine causes no commit")

	other.host.Link = "second floor"
	late, err := s.enrolFrom("beside another master", "second floor", other)
	require.NoError(t, err)
	require.Equal(t, roles.AdmittedOnLAN, admissionOf(t, s.coordinator().View(), late))
}

func TestEnrol_IgnoresClaimsAboutTheLink(t *testing.T) {
	s, worker := newEstablishedSite(t, 1, roles.JoinLAN)
	c, joiner := s.coordinator(), s.addNode("routed")
	signed, err := signEnrolment(joiner.identity, joinerRequest)
	require.NoError(t, err)
	// The worker is on the link, so it hears the challenges for other keys. It would hear the joiner's own too, but then
	// it could as well keep the key.
	overheard := c.link.secret(worker.id(), time.Now())
	request, err := json.Marshal(enrolRequest{Version: 1, Signed: signed, OnLink: true, LinkProofs: [][]byte{overheard}})
	require.NoError(t, err)
	for _, from := range []*testNode{joiner, worker} {
		require.True(t, c.handleEnrol(testContext(t), from.id(), netip.Addr{}, request).Pending)
	}
	require.False(t, IsMember(c.View(), joiner.id()))
}

func TestLinkVerifier_AcceptsOnlyRecentSecretsOfTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verifier, proofs := newLinkVerifier(), &linkProofs{tag: linkTag("joiner")}
		for _, packet := range [][]byte{verifier.challenge("other"), linkTag("joiner"), nil, verifier.challenge("joiner")} {
			proofs.receive(packet)
		}
		require.Len(t, proofs.list(), 1)
		require.False(t, verifier.verify("other", proofs.list()))
		require.False(t, newLinkVerifier().verify("joiner", proofs.list()))
		time.Sleep(linkPeriod)
		require.True(t, verifier.verify("joiner", proofs.list()))
		time.Sleep(linkPeriod)
		require.False(t, verifier.verify("joiner", proofs.list()))
	})
}

func TestEnrol_UsesUpApprovals(t *testing.T) {
	s, worker := newEstablishedSite(t, 1, roles.JoinApproval)
	c := s.coordinator()
	remote, err := s.enrolFrom("remote", "", c)
	require.ErrorIs(t, err, ErrPending)
	approval := roles.Approval{By: "ada", Machines: 1, TTLSteps: 2}
	s.commit(recordOp(t, roles.ApprovalKey(nodeID(remote.id())), approval))
	eventually(t, "the approval reaches the worker", func() bool { return worker.Index() == c.Index() })
	_, err = Enrol(testContext(t), remote.host, worker.id(), remote.identity, joinerRequest)
	require.NoError(t, err)
	require.Equal(t, roles.AdmittedByID, admissionOf(t, c.View(), remote))

	approval.Machines = 2
	s.commit(recordOp(t, roles.KeyLANApproval, approval))
	var all sync.WaitGroup
	for _, name := range []string{"a", "b", "c", "d"} {
		n := s.addNode(name)
		all.Go(func() { _, _ = Enrol(testContext(t), n.host, c.id(), n.identity, joinerRequest) }) // the records show the outcome
	}
	all.Wait()
	require.Len(t, c.List(roles.PrefixMember), 3)
	require.Empty(t, c.List(roles.PrefixApproval))
}

func TestEnrol_SwitchToApprovalEndsTheFirstHour(t *testing.T) {
	s := newSite(t, 1, 1).found()
	c := s.coordinator()
	early, err := s.enrolFrom("early", "", c)
	require.NoError(t, err)
	require.Equal(t, roles.AdmittedInFirstHour, admissionOf(t, c.View(), early))

	inFlight, err := withAdmission(c.View(), decisions.Txn{Ops: dnsTxn("a", "192.0.2.1", 0).Ops}, roles.Member{})
	require.NoError(t, err)
	s.commit(recordOp(t, roles.KeyPolicy, map[string]any{"join": roles.JoinApproval}))
	_, err = c.Propose(testContext(t), inFlight)
	require.ErrorIs(t, err, ErrConflict)
	_, err = s.enrolFrom("late", testLink, c)
	require.ErrorIs(t, err, ErrPending)
}
