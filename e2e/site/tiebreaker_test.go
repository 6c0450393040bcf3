package site

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

// A tiebreaker belongs to one pair of masters, so the replacement of a master needs another.
func TestTiebreaker_IsReplacedAfterAMasterLeaves(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	s := startTwoMasters(t, 3, config)
	s.waitReady(formTimeout)
	masters := s.masters()
	staying, leaving, successor := masters[0], masters[1], s.byRole()["worker"][0]
	before := s.waitTiebreaker(staying, leaving)

	s.run(staying, "muster", "node", "replace", s.id(leaving), "--yes")
	s.eventually(shortTimeout, "the new pair has a tiebreaker", func() error {
		record, err := s.readTiebreaker(successor)
		if err == nil && !record.Serves(roles.NodeID(s.id(successor))) {
			err = fmt.Errorf("the tiebreaker is %+v", *record)
		}
		return err
	})
	after := s.waitTiebreaker(staying, successor)
	require.Greater(t, after.N, before.N)

	s.cutPower(staying)
	s.waitCommit(successor, "alone")
}
