package network

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/relay"
)

type fakeRelayNode struct{ isMaster, seesMaster, registered bool }

func (f *fakeRelayNode) MasterPresence() (bool, bool) { return f.isMaster, f.seesMaster }
func (f *fakeRelayNode) RelayRegistration(context.Context) relay.Registration {
	return relay.Registration{}
}
func (f *fakeRelayNode) Register(relay.Registration) { f.registered = true }
func (f *fakeRelayNode) Unregister()                 { f.registered = false }
func (f *fakeRelayNode) Status() []relay.Status      { return []relay.Status{{Connected: f.registered}} }

func TestRelayRegistrar_RegistersMastersAndNodesWithoutMaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &fakeRelayNode{}
		r := &RelayRegistrar{Listener: node, Node: node}
		for i, step := range []struct {
			after                                     time.Duration
			isMaster, seesMaster, registered, standby bool
		}{
			{}, // a master that is still starting must not pass a configuration trial as a standby
			{after: masterSilence, registered: true},
			{seesMaster: true, standby: true},
			{after: masterSilence - time.Second},
			{after: time.Second, registered: true},
			{isMaster: true, seesMaster: true, registered: true},
		} {
			time.Sleep(step.after)
			node.isMaster, node.seesMaster = step.isMaster, step.seesMaster
			_, err := r.Reconcile(t.Context(), nil)
			require.NoError(t, err)
			require.Equal(t, step.registered, node.registered, i)
			require.Equal(t, step.standby, r.IsStandby(), i)
		}
	})
}

// Otherwise a configuration that cuts a master off would pass if its trial began during a reconnection.
func TestRelayRegistrar_RemembersRelayDuringReconnectionButNotOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &fakeRelayNode{isMaster: true, seesMaster: true}
		r := &RelayRegistrar{Listener: node, Node: node}
		require.Empty(t, r.RecentRelays())
		_, err := r.Reconcile(t.Context(), nil)
		require.NoError(t, err)
		node.registered = false
		time.Sleep(relayMemory)
		require.Empty(t, r.ConnectedRelays())
		require.Len(t, r.RecentRelays(), 1)
		time.Sleep(time.Second)
		require.Empty(t, r.RecentRelays())
	})
}

type fixedRelays struct {
	fakeRelayNode
	status []relay.Status
}

func (f *fixedRelays) Status() []relay.Status { return f.status }

func TestRelayRegistrar_ReportsLossOfAllRelays(t *testing.T) {
	up, down := relay.Status{Connected: true}, relay.Status{Err: io.EOF}
	for _, c := range []struct {
		status []relay.Status
		want   []condition.Code
	}{
		{[]relay.Status{{}, {}}, nil}, // still connecting
		{[]relay.Status{up, down}, []condition.Code{condition.RelayUnreachable}},
		{[]relay.Status{{}, down}, []condition.Code{condition.NoRelayConnected, condition.RelayUnreachable}},
	} {
		node := &fixedRelays{fakeRelayNode{isMaster: true, seesMaster: true}, c.status}
		result, err := (&RelayRegistrar{Listener: node, Node: node}).Reconcile(t.Context(), nil)
		require.NoError(t, err)
		var codes []condition.Code
		for _, reported := range result.Conditions {
			codes = append(codes, reported.Code)
		}
		require.Equal(t, c.want, codes)
	}
}
