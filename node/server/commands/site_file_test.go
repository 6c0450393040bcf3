package commands

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/ledger"
)

func TestSite_HasLabelAndGeneration(t *testing.T) {
	master := identitytest.FromSeed(t, 1)
	ledger := sitetest.NewLedger(master.ID(), sitetest.Site(t))
	c := &Commands{
		Watch:   siteFunc(func() (*site.Snapshot, error) { return &site.Snapshot{View: ledger.View()}, nil }),
		Secrets: &member.Secrets{Identity: master}, Tokens: &network.TokenStore{},
		Agent: new(controllertest.Agent), Discovery: emptyDiscovery{}, Ledger: recoveredLedger{},
	}
	file, err := c.Site(t.Context(), nil)
	require.NoError(t, err)
	require.Equal(t, "c0ffee", file.MDNSLabel)
	require.EqualValues(t, 2, file.Generation)
}

type recoveredLedger struct{ Ledger }

func (recoveredLedger) Site() ledger.Site { return ledger.Site{Generation: 2} }

type emptyDiscovery struct{}

func (emptyDiscovery) KnownAddrs() map[peer.ID][]string { return nil }
func (emptyDiscovery) MDNSLabel() string                { return "c0ffee" }
