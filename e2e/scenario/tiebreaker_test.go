package scenario

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

// One of two masters hosts the tiebreaker, and the other master is replaced. The former master still knows the
// tiebreaker's key.
func TestThirdVote_IsReplacedAfterAMasterLeaves(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.NoK3s = 1, true
	s := startSite(t, 3, config)
	s.waitReady(formTimeout)
	masters := s.masters()
	vote := func() string { return s.tiebreaker(masters[0]) }
	s.eventually(shortTimeout, "the third vote exists", func() error {
		if now := vote(); !strings.Contains(now, "stored") {
			return errors.New(now)
		}
		return nil
	})
	if !strings.Contains(vote(), s.assignments()[masters[0]].ID) {
		slices.Reverse(masters)
	}
	host, leaving, successor := masters[0], masters[1], s.byRole()["worker"][0]
	hostnames := s.rows()
	s.waitFaultTolerance(host, func(t api.FaultTolerance) bool { return t.Expendable == hostnames[leaving].Hostname })
	before := vote()

	s.run(host, "muster", "node", "replace", hostnames[leaving].Hostname, "--yes")
	s.waitFaultTolerance(host, func(t api.FaultTolerance) bool { return t.Expendable == hostnames[successor].Hostname })
	require.NotEqual(t, before, vote())
	require.NotContains(t, vote(), "exposed")

	require.NoError(t, s.Kill(t.Context(), successor))
	s.eventually(shortTimeout, "the new vote gives "+host+" a quorum", func() error {
		_, err := s.Exec(t.Context(), host, "muster", "site", "dns", "set", "alone", "192.0.2.1")
		return err
	})
}
