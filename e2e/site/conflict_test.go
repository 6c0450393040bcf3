package site

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// Two sites formed from one token while isolated, and both have been used. When they meet, both report the split brain
// and neither changes. A new node joins neither until an admin merges them.
func TestSplitBrain_UsedSitesWaitForManualMerge(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	s := startSite(t, 2, config)
	older := s.names()
	s.waitReady(formTimeout)
	s.run(s.masters()[0], "muster", "site", "dns", "set", "ours", "192.0.2.1")
	before, sites := s.assignments(), map[string]string{"n1": s.siteID("n1")}
	require.NoError(t, s.Kill(t.Context(), older...))
	younger, err := s.Add(t.Context(), 2)
	require.NoError(t, err)
	s.waitReady(formTimeout, younger...)
	s.run(s.masterOf(younger), "muster", "site", "dns", "set", "theirs", "192.0.2.2")
	sites["n3"] = s.siteID("n3")
	for _, name := range younger {
		before[name] = s.assignments()[name]
	}
	require.NotEqual(t, sites["n1"], sites["n3"])

	require.NoError(t, s.Start(t.Context(), older...))
	s.waitReady(formTimeout, older...)
	for name, other := range map[string]string{"n1": "n3", "n2": "n3", "n3": "n1", "n4": "n1"} {
		s.waitCondition(shortTimeout, name, condition.SiteConflict, sites[other])
	}
	joiner, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitCondition(shortTimeout, joiner[0], condition.SiteConflictBlocksJoin)

	// A commit in one site does not reach the other.
	s.run(s.masterOf(older), "muster", "site", "dns", "set", "older", "192.0.2.1")
	hold(t, 5*time.Second)
	rows, err := s.ledger("n3", "dns/older")
	require.NoError(t, err)
	require.Empty(t, rows)
	now := s.assignments()
	require.Empty(t, now[joiner[0]].Role, "the newcomer's role")
	for name, want := range before {
		require.Equal(t, want, now[name])
	}
	for name, site := range sites {
		require.Equal(t, site, s.siteID(name))
	}

	// An admin merges the younger site into the older. Its machines and the new node join the older site.
	merging := s.masterOf(younger)
	require.Contains(t, s.requireExit(2, merging, "muster", "site", "merge"), sites["n1"], "which there are")
	require.Contains(t, s.run(merging, "muster", "site", "merge", "--into", sites["n1"], "--dry-run"), "custom DNS records")
	require.Equal(t, sites["n3"], s.siteID("n3"), "a plan changes nothing")
	s.run(merging, "muster", "site", "merge", "--into", sites["n1"], "--yes")
	s.eventually(formTimeout, "one site", func() error { return s.checkMembership(sites["n1"], s.names()) })
	s.waitReady(formTimeout)
	s.requireOneSite(5)
	require.Equal(t, sites["n1"], s.siteID("n3"))
	s.eventually(shortTimeout, "the conflict is over", func() error {
		for _, name := range s.names() {
			if why, err := s.Why(t.Context(), name); err != nil || strings.Contains(why, "SiteConflict") {
				return fmt.Errorf("%s: %s (%w)", name, why, err)
			}
		}
		return nil
	})
}

// An attacker with a leaked token can form a second site on the LAN, which blocks new nodes from joining the first.
// Rotating the token resolves this.
func TestSplitBrain_TokenRotationResolvesConflict(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 1
	s := startSite(t, 1, config)
	s.waitReady(formTimeout)
	s.run("n1", "muster", "site", "dns", "set", "ours", "192.0.2.1")
	require.NoError(t, s.Kill(t.Context(), "n1"))
	rival, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitReady(formTimeout, rival...)
	s.run(rival[0], "muster", "site", "dns", "set", "theirs", "192.0.2.2")
	require.NoError(t, s.Start(t.Context(), "n1"))
	s.waitCondition(shortTimeout, "n1", condition.SiteConflict)

	config.Token = strings.TrimSpace(s.run("n1", "muster", "token", "rotate", "--yes"))
	s.eventually(shortTimeout, "neither sees another site", func() error {
		for _, name := range s.names() {
			if why, err := s.Why(t.Context(), name); err != nil || strings.Contains(why, "SiteConflict") {
				return fmt.Errorf("%s: %s (%w)", name, why, err)
			}
		}
		return nil
	})
	joiner, err := s.Add(t.Context(), 1) // briefly has the old token
	require.NoError(t, err)
	require.NoError(t, s.Wipe(t.Context(), joiner...))
	require.NoError(t, s.Configure(t.Context(), joiner[0], config.yaml(t)))
	require.NoError(t, s.Start(t.Context(), joiner...))
	s.waitReady(formTimeout, joiner...)
	require.Equal(t, s.siteID("n1"), s.siteID(joiner[0]))
	require.NotEqual(t, s.siteID("n1"), s.siteID(rival[0]))
}

// A node has promised to join a bootstrap whose masters are permanently lost, so it can neither finish nor abandon the
// bootstrap on its own. It reports the command that withdraws the promise. After that command it forms a site with
// other nodes, which the lost masters join if they return.
func TestLongGenesis_AdminAbandonsStalledBootstrap(t *testing.T) {
	t.Parallel()
	config := fourNodeHAConfig(t)
	config.NoK3s = true
	s := startSite(t, 3, config)
	// Slow links keep the bootstrap from completing until the masters have been killed.
	delay := 200 * time.Millisecond
	for _, name := range s.names() {
		require.NoError(t, s.Link(t.Context(), name, lab.LinkChange{Delay: &delay}))
	}
	_, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	agents := s.agentPIDs()
	const step = "a founder that promised and is no master"
	bound := s.waitFirst(step, genesisSteps[step])
	lost := s.others(bound)
	s.killImmediately(agents, lost...)
	require.Nil(t, s.founding(bound).Founded, "the blow came too late")

	t.Log(s.waitCondition(shortTimeout, bound, condition.FoundingStalled, "muster site abandon"))
	require.Contains(t, s.requireExit(4, bound, "muster", "site", "abandon", "--id", "another", "--yes"),
		", not another")
	require.Contains(t, s.requireExit(2, bound, "muster", "site", "abandon"), "nothing was changed")
	_, promised := s.founding(bound).promised()
	require.True(t, promised, "a plan changes nothing")
	joiners, err := s.Add(t.Context(), 3)
	require.NoError(t, err)
	// The new nodes make a crowd, in which a lost master counts as reachable until its connection times out.
	s.waitOutput(shortTimeout, "has permanently left", bound, "muster", "site", "abandon", "--yes")
	s.waitReady(formTimeout, append(joiners, bound)...)
	require.Contains(t, s.requireExit(4, bound, "muster", "site", "abandon"), "member")

	none := time.Duration(0)
	for _, name := range lost {
		require.NoError(t, s.Link(t.Context(), name, lab.LinkChange{Delay: &none}))
	}
	require.NoError(t, s.Start(t.Context(), lost...))
	s.waitReady(formTimeout)
	s.requireOneSite(7)
}
