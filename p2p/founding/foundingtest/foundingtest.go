// Package foundingtest founds sites for tests, at once and without a network.
package foundingtest

import (
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/identity"
)

// Founder is a node with the directory of its ledger.
type Founder struct {
	Identity *identity.Identity
	Dir      string
}

// Certify runs the founding protocol and returns its certificate. The founders must be sorted by the text of their IDs.
// The first masters of them become the masters; the other fields of the genesis record are the caller's.
func Certify(t require.TestingT, genesis founding.Genesis, founders []Founder, masters int) founding.Certificate {
	var ids []string
	steppers := map[string]*founding.Stepper{}
	for _, f := range founders {
		id := f.Identity.ID().String()
		incarnation, err := founding.Incarnation(f.Dir)
		require.NoError(t, err)
		steppers[id], err = founding.NewStepper(founding.StepperConfig{
			Self: id, Incarnation: incarnation, Sign: f.Identity.Sign, Verify: identity.Verify,
		})
		require.NoError(t, err)
		ids = append(ids, id)
	}
	genesis.Founders, genesis.Masters = ids, ids[:masters:masters]
	steppers[ids[0]].Tick(ids, &genesis)
	for senders := ids[:1:1]; len(senders) > 0; {
		from := senders[0]
		out, err := steppers[from].Output()
		require.NoError(t, err)
		senders = senders[1:]
		for _, l := range out.Send {
			require.NoError(t, steppers[l.To].Step(from, l.Payload))
			senders = append(senders, l.To)
		}
	}
	certificate, founded := steppers[ids[0]].Founded()
	require.True(t, founded)
	return certificate
}
