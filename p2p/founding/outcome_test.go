package founding

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReplyIfDecided_ReportsOutcome(t *testing.T) {
	site := func(id string) Genesis { return Genesis{Site: id, Masters: []string{"A"}} }
	o := outcomes{
		Founded:   &Certificate{Genesis: site("founded")},
		Aborted:   []abortedSite{{"aborted", Ballot{1, "B"}}, {"forgotten", Ballot{2, "B"}}},
		Proofs:    []abortProof{{Genesis: site("aborted")}},
		Abandoned: []string{"abandoned"},
	}
	for _, c := range []struct {
		site    string
		request messageKind
		want    messageKind
	}{
		{"founded", kindPromised, kindFounded},
		{"founded", kindFounded, ""},
		{"aborted", kindVoted, kindAborted},
		{"aborted", kindRefused, ""},
		{"abandoned", kindPromiseRequest, kindRefused},
		{"abandoned", kindPrepare, ""},
		{"forgotten", kindPromiseRequest, kindRefused},
		{"forgotten", kindPrepare, kindPrepared}, // the masters prove it again
		{"forgotten", kindAccept, kindVoted},
		{"forgotten", kindPromised, ""},
	} {
		n := newNode(machineConfig{Self: "A", Sign: simSign("A")})
		g := site(c.site)
		msg := message{Kind: c.request, Site: c.site, Genesis: &g, Accepted: &acceptance{Ballot: Ballot{3, "C"}}}
		require.True(t, o.replyIfDecided(n, "C", msg))
		var got messageKind
		for _, env := range n.outbox {
			require.Equal(t, "C", env.Peer)
			got = env.Message.Kind
		}
		require.Equal(t, c.want, got, "%s: %s", c.site, c.request)
	}
	require.False(t, o.replyIfDecided(newNode(machineConfig{Self: "A"}), "C", message{Kind: kindPromiseRequest, Site: "undecided"}))
}

func TestFounding_RateLimitsReportedAborts(t *testing.T) {
	m := newSim(t, "A").nodes["A"]
	sendAborts := func(from, to int) {
		for i := from; i < to; i++ {
			g := testGenesis()
			g.Site = fmt.Sprintf("%016x", i)
			proof := abortProof{Genesis: g}
			for _, id := range g.Masters[:2] {
				v := Vote{Site: g.Site, GenesisDigest: g.Digest(), Master: id, Ballot: Ballot{1, g.Masters[0]}}
				v.Signature, _ = simSign(id)(voteContext, v.signedBytes())
				proof.Votes = append(proof.Votes, v)
			}
			m.Step(simID("B"), message{Kind: kindAborted, Site: g.Site, Abort: &proof})
		}
	}
	sendAborts(1, 1000)
	require.Len(t, m.state.Aborted, maxAttempts)
	for range simTicks.Hold {
		m.Tick(nil, nil)
	}
	sendAborts(1000, 1010)
	require.Len(t, m.state.Aborted, maxAttempts+1, "one more after a while")
}
