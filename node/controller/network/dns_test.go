package network

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// systemd-resolved looks up a single-label name only in the machine's search domains.
func TestDNSZone_ResolvesSingleLabelUserRecords(t *testing.T) {
	record, err := roles.EncodeRecord(roles.DNS{A: []string{"10.1.0.7"}})
	require.NoError(t, err)
	view := decisions.NewView(9, roles.Entry{Key: roles.DNSKey("registry"), Value: record, Index: 8},
		roles.Entry{Key: roles.DNSKey("box-1"), Value: record, Index: 9})
	state := roles.State{
		Members:   []roles.Member{{ID: "1"}},
		Names:     map[roles.NodeID]string{"1": "box-1"},
		Addresses: map[roles.NodeID]netip.Addr{"1": netip.MustParseAddr("10.1.0.1")},
	}
	zone, err := (&DNSController{NetworkID: "kairos"}).zone(&site.Snapshot{View: view, State: state})
	require.NoError(t, err)
	for _, name := range []string{"registry", "registry.kairos.muster", "box-1", "box-1.kairos.muster"} {
		require.Equal(t, []netip.Addr{netip.MustParseAddr("10.1.0.7")}, zone[name], name)
	}
}

type meshAt netip.Addr

func (m meshAt) Address() netip.Addr { return netip.Addr(m) }

// No machine has this address, so an attempt to listen on it fails.
func TestDNSController_ListensOnlyIfEnabled(t *testing.T) {
	address := netip.MustParseAddr("192.0.2.53")
	s := &site.Snapshot{
		Self: "1", View: decisions.NewView(1), State: roles.State{Addresses: map[roles.NodeID]netip.Addr{"1": address}},
	}
	c := &DNSController{Mesh: meshAt(address)}
	_, err := c.Reconcile(t.Context(), s)
	require.NoError(t, err)

	c.Enabled = true
	_, err = c.Reconcile(t.Context(), s)
	require.ErrorContains(t, err, "192.0.2.53:53")
}
