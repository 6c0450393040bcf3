package site

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// A disk cloned after its first boot, including identity, ledger and cluster data, becomes a new node in another
// machine. The test clones the master, whose duplicate would do the most damage.
func TestClonedDisk_BecomesNewNode(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	// Until it receives the cloned disk, n3 is on the LAN but belongs to no site.
	other := newConfig(t)
	s := startSite(t, 3, config, withNodeConfig(t, "n3", other))
	s.waitReady(readyTimeout, "n1", "n2")
	before := s.assignments()
	master := s.byRole()["master"][0]

	require.NoError(t, s.CloneState(t.Context(), master, "n3"))
	require.NoError(t, s.Start(t.Context(), "n3"))
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)

	after := s.assignments()
	require.Equal(t, before["n1"], after["n1"])
	require.Equal(t, before["n2"], after["n2"])
	clone := after["n3"]
	require.NotEqual(t, before[master].ID, clone.ID)
	require.NotEqual(t, before[master].Hostname, clone.Hostname)
	require.EqualValues(t, "worker", clone.Role)
	require.Equal(t, "10.187.0.3", clone.Address)
	s.requireOneSite(3)
	s.eventually(shortTimeout, "the original has nothing to say", func() error {
		if reason := s.rows()[master].Reason; reason != "" {
			return errors.New(reason)
		}
		return nil
	})
}

// A copy of a whole machine, such as a VM with its DMI UUID, keeps the identity. Behind different NATs the two never
// meet, so only their facts reveal them.
func TestClonedMachine_IsAConflictBehindAnotherNAT(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Bootstrap = true, 2, []string{"/dns4/n1.lab/udp/4847/quic-v1"}
	other := newConfig(t)
	other.NoK3s = true
	s := startSite(t, 3, config, withoutK3sBinary, withNodeConfig(t, "n3", other), func(o *siteOptions) {
		o.NAT = map[string]lab.NAT{"n2": lab.NATSymmetric, "n3": lab.NATSymmetric}
	})
	s.waitReady(formTimeout, "n1", "n2")
	original := s.rows()["n2"].Hostname

	require.NoError(t, s.CloneMachine(t.Context(), "n2", "n3"))
	require.NoError(t, s.Start(t.Context(), "n3"))
	s.waitCondition(shortTimeout, "n1", condition.IdentityConflict, original)
	s.waitWhy(shortTimeout, "n1", "site is degraded")
}
