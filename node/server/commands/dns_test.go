package commands

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/config/trial"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// decides is a ledger that makes decisions, and nothing else.
type decides struct {
	Ledger
	made *sitetest.Ledger
}

func (d decides) Propose(ctx context.Context, t decisions.Txn) (uint64, error) {
	return d.made.Propose(ctx, t)
}

func (d decides) View() decisions.View { return d.made.View() }

// naming are the commands of a master whose site has these decisions.
func naming(t *testing.T, entries ...roles.Entry) *Commands {
	view := decisions.NewView(9, entries...)
	self, err := site.PeerOf(sitetest.A)
	require.NoError(t, err)
	return &Commands{
		Ledger: decides{made: sitetest.NewLedger(self, view)}, Reader: &trial.Planner{Current: &config.Config{}},
		Now: func() (*site.Snapshot, error) {
			state, err := roles.ReadState(view)
			return &site.Snapshot{Self: sitetest.A, View: view, State: state}, err
		},
	}
}

func TestNobodyFillsTheLedgerWithNames(t *testing.T) {
	entries := sitetest.Site(t).List("")
	for i := range maxNames {
		entries = append(entries, sitetest.Record(t, roles.DNSKey(fmt.Sprint("n", i)), 9, roles.DNS{A: []string{"10.1.0.7"}}))
	}
	o := naming(t, entries...)
	_, err := o.SetDNS(t.Context(), api.DNSRequest{Name: "new", Addresses: []string{"10.1.0.8"}})
	require.ErrorIs(t, err, api.ErrRefused)
	_, err = o.SetDNS(t.Context(), api.DNSRequest{Name: "n7", Addresses: []string{"10.1.0.8"}})
	require.NoError(t, err, "one that is there changes")
}

func TestWhoSetsANameHearsThatProgramsDoNotAskForIt(t *testing.T) {
	o := naming(t, sitetest.Site(t).List("")...)
	sentences, err := o.SetDNS(t.Context(), api.DNSRequest{Name: "registry", Addresses: []string{"10.1.0.7"}})
	require.NoError(t, err)
	require.Len(t, sentences, 1)
	require.Contains(t, sentences[0], "`p2p.dns: true`")

	o = naming(t, sitetest.Site(t).List("")...)
	o.Reader.Current.P2P.DNS = true
	sentences, err = o.SetDNS(t.Context(), api.DNSRequest{Name: "registry", Addresses: []string{"10.1.0.7"}})
	require.NoError(t, err)
	require.Empty(t, sentences)
}
