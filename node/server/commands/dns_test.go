package commands

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// fakeLedger implements only Propose and View.
type fakeLedger struct {
	Ledger
	proposed *sitetest.Ledger
}

func (l fakeLedger) Propose(ctx context.Context, t decisions.Txn) (uint64, error) {
	return l.proposed.Propose(ctx, t)
}

func (l fakeLedger) View() decisions.View { return l.proposed.View() }

// siteFunc is a [controller.SnapshotSource].
type siteFunc func() (*site.Snapshot, error)

func (f siteFunc) Snapshot() (*site.Snapshot, error) { return f() }

// newDNSCommands returns the commands of a master whose ledger has these entries.
func newDNSCommands(t *testing.T, entries ...roles.Entry) *Commands {
	view := decisions.NewView(9, entries...)
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	return &Commands{
		Ledger: fakeLedger{proposed: sitetest.NewLedger(self, view)}, ConfigReader: &trial.Planner{Current: &config.Config{}},
		Watch: siteFunc(func() (*site.Snapshot, error) {
			state, err := roles.ReadState(view)
			return &site.Snapshot{Self: sitetest.A, View: view, State: state}, err
		}),
	}
}

func TestSetDNS_LimitsNumberOfRecords(t *testing.T) {
	entries := sitetest.Site(t).List("")
	for i := range maxDNSRecords {
		entries = append(entries, sitetest.Record(t, roles.DNSKey(fmt.Sprint("n", i)), 9, roles.DNS{A: []string{"10.1.0.7"}}))
	}
	c := newDNSCommands(t, entries...)
	_, err := c.SetDNS(t.Context(), api.DNSRequest{Name: "new", Addresses: []string{"10.1.0.8"}})
	require.ErrorIs(t, err, api.ErrRefused)
	_, err = c.SetDNS(t.Context(), api.DNSRequest{Name: "n7", Addresses: []string{"10.1.0.8"}})
	require.NoError(t, err, "an existing record can be updated")
}

func TestSetDNS_WarnsWhenMeshDNSIsDisabled(t *testing.T) {
	c := newDNSCommands(t, sitetest.Site(t).List("")...)
	warnings, err := c.SetDNS(t.Context(), api.DNSRequest{Name: "registry", Addresses: []string{"10.1.0.7"}})
	require.NoError(t, err)
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0], "`p2p.dns: true`")

	c = newDNSCommands(t, sitetest.Site(t).List("")...)
	c.ConfigReader.Current.P2P.DNS = true
	warnings, err = c.SetDNS(t.Context(), api.DNSRequest{Name: "registry", Addresses: []string{"10.1.0.7"}})
	require.NoError(t, err)
	require.Empty(t, warnings)
}
