// Package foundingtest bootstraps sites for tests, synchronously and without a network.
package foundingtest

import (
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/founding"
	"github.com/muster-edge/muster/p2p/identity"
)

// Founder is a node's identity and ledger directory.
type Founder struct {
	Identity *identity.Identity
	Dir      string
}

// Certify runs the founding protocol and returns its certificate. founders must be sorted by the string form of their
// IDs, and masters is how many of them, from the start, become masters. The caller sets the other fields of genesis.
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
