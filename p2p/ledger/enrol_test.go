package ledger

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

var joinerRequest = EnrolmentRequest{Hostname: "box", Hardware: "abc", Muster: "1.0"}

func TestEnrol_SucceedsThroughAnyMember(t *testing.T) {
	s := newSite(t, 4, 3)
	s.timing = DefaultTiming() // one coordinator throughout
	s.found()
	c := s.coordinator()
	s.waitForIndex(c.Index())
	for i, via := range s.nodes[:4] {
		n := s.addNode("new" + string(rune('a'+i)))
		n.host.NonMember = true
		site, err := Enrol(testContext(t), n.host, via.id(), n.identity, joinerRequest)
		require.NoError(t, err)
		require.Equal(t, c.Site(), site)
		r, ok, err := roles.Read[roles.MemberRecord](c.View(), roles.MemberKey(nodeID(n.id())))
		require.NoError(t, err)
		require.True(t, ok)
		require.Equal(t, "box", r.Value.Hostname)
		n.host.NonMember = false
		n.join(site)
	}
	s.waitForIndex(c.Index())

	// An initial node has no member record until it enrols. A renamed node enrols again to update its record.
	founder := s.nodes[3]
	require.NoError(t, founder.Enrol(testContext(t), joinerRequest))
	renamed := joinerRequest
	renamed.Hostname = "other"
	require.NoError(t, founder.Enrol(testContext(t), renamed))
	at := c.Index()
	require.NoError(t, founder.Enrol(testContext(t), renamed))
	require.Equal(t, at, c.Index(), "a repeated request commits nothing")
	r, _, err := roles.Read[roles.MemberRecord](c.View(), roles.MemberKey(nodeID(founder.id())))
	require.NoError(t, err)
	require.Equal(t, "other", r.Value.Hostname)
}

func TestEnrol_DoesNotWaitForLostCoordinator(t *testing.T) {
	s := newSite(t, 4, 3)
	s.timing = DefaultTiming() // long timeouts, so that a CPU stall cannot move leadership back
	s.found()
	end := make(chan struct{})
	defer close(end)
	for _, name := range []string{"a", "b", "c"} { // retry if leadership moves before the request arrives
		lost := s.coordinator()
		s.waitForIndex(lost.Index())
		// Accept the request and never respond, like a machine that lost power before its connections time out.
		requests := make(chan struct{}, 16)
		lost.host.Handle(protocolEnrol, p2p.AccessAdmitted, func(network.Stream) {
			requests <- struct{}{}
			<-end
		})
		request, enrolled := joinerRequest, make(chan error, 1)
		request.Hostname = name
		go func() { enrolled <- s.nodes[3].Enrol(testContext(t), request) }()
		select {
		case <-requests:
			transferLeadership(t, lost)
			require.NoError(t, <-enrolled)
			return
		case err := <-enrolled:
			require.NoError(t, err)
		}
	}
	require.Fail(t, "no coordinator kept leadership long enough to serve the request")
}

func TestEnrol_ReportsReasonForRefusal(t *testing.T) {
	s := newSite(t, 1, 1)
	s.nodes[0].configure = func(c *Config) {
		c.CheckJoin = func() error { return errors.New("another site has this token") }
	}
	s.found()
	c := s.coordinator()
	n := s.addNode("new")
	wants := joinerRequest
	_, err := Enrol(testContext(t), n.host, c.id(), n.identity, wants)
	require.ErrorIs(t, err, ErrRefused)
	require.ErrorContains(t, err, "another site has this token")
	_, err = Enrol(testContext(t), n.host, c.id(), n.identity, joinerRequest)
	require.ErrorIs(t, err, ErrNoQuorum, "rate limited")
	wants.Hostname = "Not A Name"
	_, err = Enrol(testContext(t), n.host, c.id(), n.identity, wants)
	require.ErrorIs(t, err, ErrRefused)
	for _, forTerminals := range []EnrolmentRequest{{Serial: "\x1b[2J"}, {MACs: []string{"\x1b[2J"}}} {
		forTerminals.Hostname = "box"
		_, err = signEnrolment(n.identity, forTerminals)
		require.ErrorIs(t, err, ErrRefused)
	}

	// Requests for another node, forged requests and oversized requests are all rejected.
	other := s.addNode("other")
	signed, err := signEnrolment(n.identity, joinerRequest)
	require.NoError(t, err)
	b, err := json.Marshal(enrolRequest{Version: 1, Signed: signed})
	require.NoError(t, err)
	require.Contains(t, c.handleEnrol(testContext(t), other.id(), netip.Addr{}, b).Refused, "only enrol itself")
	signed.Signature[0]++
	b, err = json.Marshal(enrolRequest{Version: 1, Signed: signed})
	require.NoError(t, err)
	require.Contains(t, c.handleEnrol(testContext(t), n.id(), netip.Addr{}, b).Refused, "signature")
	require.Contains(t, c.handleEnrol(testContext(t), n.id(), netip.Addr{}, []byte(`{"signed":{"request":{}}}`)).Refused,
		"not a peer ID")
	var a enrolResponse
	require.Error(t, call(testContext(t), other.host, c.id(), protocolEnrol, strings.Repeat("x", maxEnrolSize), &a))
	require.Len(t, c.List(""), 2, "nothing was committed since bootstrap")
}

func TestEnrolBatcher_IsolatesRejectedItem(t *testing.T) {
	s := newSite(t, 1, 1).found()
	c := s.coordinator()
	c.batcher.running = true // as if a batch were in flight
	errs := make(map[string]chan error)
	for _, name := range []string{"a", "b", "c", "changed meanwhile"} {
		old := uint64(0)
		if name == "changed meanwhile" {
			old = 7
		}
		identity, _ := newIdentity(t, name)
		signed, err := signEnrolment(identity, joinerRequest)
		require.NoError(t, err)
		request, err := json.Marshal(signed)
		require.NoError(t, err)
		record := joinerRequest.memberRecord(nodeID(identity.ID()))
		record.Request, record.Admission = request, roles.AdmittedInFirstHour
		value, err := roles.EncodeRecord(record)
		require.NoError(t, err)
		decided := make(chan error, 1)
		errs[name] = decided
		go func() {
			key := roles.MemberKey(nodeID(identity.ID()))
			_, err := c.batcher.submit(testContext(t), identity.ID(), decisions.Txn{}.If(key, old).Set(key, value))
			decided <- err
		}()
	}
	require.Eventually(t, func() bool {
		c.batcher.mu.Lock()
		defer c.batcher.mu.Unlock()
		return len(c.batcher.pending) == len(errs)
	}, 10*time.Second, time.Millisecond)
	require.True(t, c.tasks.Go(c.batcher.commitPending))
	for name, decided := range errs {
		err := <-decided
		if name == "changed meanwhile" {
			require.ErrorIs(t, err, ErrConflict)
			continue
		}
		require.NoError(t, err, name)
	}
	require.Len(t, c.List(roles.PrefixMember), 3)
}

func TestEnrolBatcher_BatchesHundredConcurrentRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		decided := 0
		a := &enrolBatcher{
			tasks: newTaskGroup(slog.Default()), isCoordinator: func() bool { return true },
			propose: func(context.Context, decisions.Txn) (uint64, error) {
				time.Sleep(time.Second) // more requests arrive meanwhile
				decided++
				return uint64(decided), nil
			},
		}
		var all sync.WaitGroup
		for i := range 100 {
			all.Go(func() {
				if _, err := a.submit(t.Context(), peer.ID(strconv.Itoa(i)), decisions.Txn{}); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		require.LessOrEqual(t, decided, 2+100/maxEnrolBatch)
	})
}

func TestEnrolLimiter_LimitsRateAndConcurrency(t *testing.T) {
	e := newEnrolLimiter()
	now := time.Unix(0, 0)
	release, err := e.acquire("a", false, now)
	require.NoError(t, err)
	_, err = e.acquire("a", false, now.Add(minEnrolInterval/2))
	require.ErrorContains(t, err, "rate limited")
	release()
	var releases []func()
	for _, member := range []peer.ID{"b", "c"} {
		for range maxInFlightEnrolsPerPeer {
			release, err := e.acquire(member, true, now)
			require.NoError(t, err)
			releases = append(releases, release)
		}
		_, err = e.acquire(member, true, now)
		require.ErrorContains(t, err, "too many")
	}
	_, err = e.acquire("d", true, now)
	require.ErrorContains(t, err, "too many")
	releases[0]()
	_, err = e.acquire("a", false, now.Add(minEnrolInterval))
	require.NoError(t, err)
}

func TestEnrolLimiter_PacesJoiningNodes(t *testing.T) {
	e, now := newEnrolLimiter(), time.Unix(0, 0)
	var release func()
	var err error
	for i := range maxInFlightJoiners {
		release, err = e.acquire(peer.ID(rune('a'+i)), false, now)
		require.NoError(t, err)
	}
	_, err = e.acquire("late", false, now)
	require.Equal(t, &BusyError{RetryAfter: time.Second}, err)
	_, err = e.acquire("member", true, now)
	require.NoError(t, err, "joining nodes do not block members")
	release()
	_, err = e.acquire("late", false, now)
	require.NoError(t, err)

	_, err = enrolResponse{RetryAfter: 1 << 30}.result("liar")
	busy, ok := errors.AsType[*BusyError](err)
	require.True(t, ok)
	require.Equal(t, maxRetryAfter*time.Second, busy.RetryAfter)
}

func FuzzEnrolMessage(f *testing.F) {
	f.Add([]byte(`{"version":1,"signed":{"request":{"id":"x"},"signature":"AA=="}}`))
	identity, _ := newIdentity(f, "stranger")
	f.Add([]byte(`{"version":1,"id":"` + identity.ID().String() + `","hostname":"box"}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		var m enrolRequest
		if json.Unmarshal(b, &m) == nil {
			_, _, err := m.Signed.verify()
			require.Error(t, err)
		}
		// An attacker can sign anything with its own key.
		signature, err := identity.Sign(enrolContext, b)
		require.NoError(t, err)
		signer, _, err := signedRequest{Request: b, Signature: signature}.verify()
		require.True(t, err != nil || signer == identity.ID())
	})
}

// The contacted member may not have seen the token rotation, and may accept the joining node.
func TestEnrol_RefusesRotatedTokenThroughStaleMember(t *testing.T) {
	s := newSite(t, 3, 3).found()
	c := s.coordinator()
	s.waitForIndex(c.Index())
	var ids []peer.ID
	for _, n := range s.nodes {
		ids = append(ids, n.id())
	}
	sealed, err := secrets.Seal(secrets.Label{}, []byte("token"), ids)
	require.NoError(t, err)
	secret, err := sealed.Encode()
	require.NoError(t, err)
	index, err := c.Propose(testContext(t),
		decisions.Txn{}.Set(roles.KeyEnrolment, []byte(`{"epoch":1}`)).Set(roles.SecretKey(roles.SecretNetworkToken), secret))
	require.NoError(t, err)
	s.waitForIndex(index)
	s.commit(recordOp(t, roles.KeyPolicy, map[string]any{"join": roles.JoinOpen}))
	s.waitForIndex(c.Index())
	for i, via := range s.nodes {
		n := s.addNode("new" + string(rune('a'+i)))
		n.host.NonMember = true
		_, err = Enrol(testContext(t), n.host, via.id(), n.identity, joinerRequest)
		require.ErrorIs(t, err, ErrRefused)
		require.ErrorContains(t, err, "the token has been rotated")
		require.False(t, IsMember(c.View(), n.id()))

		again := s.addNode("again" + string(rune('a'+i)))
		again.host.NonMember, again.host.Epoch = true, 1
		_, err = Enrol(testContext(t), again.host, via.id(), again.identity, joinerRequest)
		require.NoError(t, err)
		r, _, err := roles.Read[roles.MemberRecord](c.View(), roles.MemberKey(nodeID(again.id())))
		require.NoError(t, err)
		require.EqualValues(t, 1, r.Value.EnrolmentEpoch)
	}
}

func TestEnrolLimitReason_ReportsSizeAndMemberLimits(t *testing.T) {
	entries := make([]roles.Entry, maxMembers-1)
	for i := range entries {
		entries[i].Key = roles.PrefixMember + strconv.Itoa(i)
	}
	require.Empty(t, enrolLimitReason(decisions.NewView(1, entries...), maxStateSizeForEnrol))
	require.Contains(t, enrolLimitReason(decisions.NewView(1, entries...), maxStateSizeForEnrol+1), "bytes")
	one := roles.Entry{Key: roles.PrefixMember + "one"}
	entries = append(entries, one)
	require.Contains(t, enrolLimitReason(decisions.NewView(1, entries...), 0), "member limit with 2000 nodes")
	entries = append(entries, roles.Entry{Key: roles.RemovedKey("one")})
	require.Empty(t, enrolLimitReason(decisions.NewView(1, entries...), 0), "removed nodes do not count "+
		"towards the limit")
}

// Without this error, an initial node that has not enrolled yet could not report what it is waiting for.
func TestEnrol_ReturnsErrNoQuorumWithoutCoordinator(t *testing.T) {
	s := newSite(t, 2, 1)
	s.timing.ProposeTimeout = time.Second
	s.found()
	founder := s.nodes[1]
	s.waitForIndex(s.coordinator().Index())
	s.net.Cut(s.nodes[0].id(), founder.id())
	require.ErrorIs(t, founder.Enrol(t.Context(), joinerRequest), ErrNoQuorum)
}
