package network

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
)

type fakeNICs struct {
	responds map[string]bool
	resets   []string
	err      error
}

func (n *fakeNICs) Probe() (map[string]bool, error) { return n.responds, nil }

func (n *fakeNICs) Reset(name string) error {
	n.resets = append(n.resets, name)
	return n.err
}

func TestNICWatchdog_ResetsOncePerOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nics, agent := &fakeNICs{}, &controllertest.Agent{}
		w := &NICWatchdog{Env: agent.Env(nil), NICs: nics}
		// observe reconciles at the start and at the end of a period.
		observe := func(responds map[string]bool, d time.Duration) error {
			nics.responds = responds
			_, first := w.Reconcile(t.Context(), nil)
			<-time.After(d)
			_, last := w.Reconcile(t.Context(), nil)
			return errors.Join(first, last)
		}
		hung, working := map[string]bool{"eth0": false, "eth1": true}, map[string]bool{"eth0": true, "eth1": true}
		unplugged := map[string]bool{"eth1": true}

		for _, recovery := range []map[string]bool{working, unplugged} {
			require.NoError(t, observe(hung, hungNICTimeout-time.Second))
			require.NoError(t, observe(recovery, time.Hour))
		}
		require.Empty(t, nics.resets)

		require.NoError(t, observe(hung, hungNICTimeout))
		require.NoError(t, observe(unplugged, time.Second), "the reset drops the carrier")
		require.NoError(t, observe(hung, time.Hour))
		require.Equal(t, []string{"eth0"}, nics.resets)
		require.Len(t, agent.Events(), 1)

		require.NoError(t, observe(working, time.Second))
		nics.err = errors.New("the link stays down")
		require.ErrorIs(t, observe(hung, hungNICTimeout), nics.err)
		nics.err = nil
		require.NoError(t, observe(unplugged, time.Hour))
		require.Equal(t, []string{"eth0", "eth0", "eth0"}, nics.resets)
	})
}
